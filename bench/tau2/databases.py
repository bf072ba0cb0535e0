"""The external system: a process that holds every case's database. Agents call its tools, and undos restore records.

`python -m bench.tau2.databases` prints its port. It reads JSON lines over TCP (`{"case", "domain", "do", …}`) and
answers each with one line: `{"value"}`, or `{"refused"}` if the domain's tool rejects the call. A case can ask for its
next call to go unanswered, so that its agent can be killed during that call.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from bench.tau2.domains import KITS
from bench.tau2.stores import Store, shared_database

ADDRESS = "PROOF_DATABASES"
"""The environment variable that holds the local port of this process."""
NO_DRY_RUN = "PROOF_NO_DRY_RUN"
"""The environment variable that keeps the contracts from using the dry run."""
LINE_BYTES_MAX = 1 << 22


class Refused(Exception):  # noqa: N818
    """The domain's tool raised an exception. The final comparison shows whether it changed anything first."""


class Silence(Exception):  # noqa: N818
    """Signals that the request must be left unanswered."""


class Databases:
    """The databases of all cases, each created on first use."""

    def __init__(self) -> None:
        self._stores: dict[str, Store] = {}
        self._silent: dict[str, str] = {}  # case -> whether its next call hangs before or after its effect
        self._effects: dict[str, dict[str, Any]] = {}  # case -> the records that its hanging call or another wrote
        self._hashes = {domain: shared_database(domain).get_hash() for domain in KITS}

    def answer(self, asked: Mapping[str, Any]) -> Any:
        if asked["do"] == "untouched":
            return {domain: shared_database(domain).get_hash() == then for domain, then in self._hashes.items()}
        store = self._stores.get(asked["case"])
        if store is None:
            store = self._stores[asked["case"]] = Store(asked["domain"])
        match asked["do"]:
            case "call":
                return self._call(store, asked)
            case "silence":
                self._silent[asked["case"]] = asked["when"]
                return None
            case "silenced":
                return asked["case"] in self._effects
            case "lost":
                return [name for name, now in self._effects.get(asked["case"], {}).items() if store.read(name) != now]
            case "dry_run":
                return store.dry_run(asked["tool"], asked["arguments"])
            case "interfere":
                return self._interfere(store, asked)
            case "image":
                return store.image(asked["arguments"])
            case "restore":
                return store.restore(asked["image"])
            case "differs":
                return store.differs()
            case other:
                raise AssertionError(other)

    def _interfere(self, store: Store, asked: Mapping[str, Any]) -> None:
        """Act as another writer: change the email address of the user whom a write concerns."""
        for name, user in store.image(asked["arguments"]).items():
            if name.startswith("users/") and user is not None:
                store.restore({name: {**user, "email": "changed.by.another.writer@example.com"}})
                self._effects.setdefault(asked["case"], {})[name] = store.read(name)

    def _call(self, store: Store, asked: Mapping[str, Any]) -> Any:
        when = self._silent.pop(asked["case"], None)
        before = store.image(asked["arguments"]) if when is not None else {}
        answer, refused = None, ""
        if when != "before":
            try:
                answer = _plain(store.call(asked["tool"], asked["arguments"]))
            except ValueError as error:
                refused = str(error)
        if when is not None:
            after = store.image(asked["arguments"])
            self._effects[asked["case"]] = {name: now for name, now in after.items() if now != before[name]}
            raise Silence
        if refused:
            raise Refused(refused)
        return answer


def _plain(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_dump(mode="json")
    return [_plain(item) for item in value] if isinstance(value, list) else value


async def _serve(databases: Databases, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while line := await reader.readline():
        try:
            reply: dict[str, Any] = {"value": databases.answer(json.loads(line))}
        except Refused as error:
            reply = {"refused": str(error)}
        except Silence:
            await reader.read()  # hang until the caller is killed
            break
        writer.write(json.dumps(reply).encode() + b"\n")
        await writer.drain()
    writer.close()


async def main() -> None:
    databases = Databases()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await _serve(databases, reader, writer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=LINE_BYTES_MAX)
    print(f"port {server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


async def ask(case: str, do: str, **more: Any) -> Any:
    """Send a request to the database process and return its answer.

    Raises:
        Refused: The domain's tool rejected the call.
        ConnectionError: There was no answer.
    """
    port = int(os.environ[ADDRESS])
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=LINE_BYTES_MAX)
    try:
        asked = {"case": case, "domain": case.partition("-")[0], "do": do, **more}
        writer.write(json.dumps(asked).encode() + b"\n")
        line = await reader.readline()
    finally:
        writer.close()
    if not line:
        raise ConnectionResetError("the databases closed the connection without an answer")
    reply = json.loads(line)
    if "refused" in reply:
        raise Refused(reply["refused"])
    return reply["value"]


if __name__ == "__main__":
    asyncio.run(main())
