"""Records each call of a PostgreSQL server's SQL tool as a `postgres.transaction`.

The server connects as a guarded role, whose triggers take the tag from a comment. The comment follows each statement,
because a server may run them one by one, and may limit or refuse each by its first word. The proxy has no connection of
its own, so it sends two queries through the same tool:

1. Before each call, it checks that every write would be logged. A migration can change that at any time.
2. After the call, it closes the tag and counts the logged rows. That count alone decides the step's outcome, because a
   server's answer does not say what was committed, and can quote rows and SQL, which must not reach the ledger.

A read is recorded too, as a call without effect. Trying each call without a tag first would save that, but would run
twice whatever a write's call does before the guard stops it, such as a committed insert into an excluded table.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Any

from amends.compensators.declarative.responses import Exchange, NotSent
from amends.integrations.agents.call.mcp.handshake import Plan, Report, Status
from amends.integrations.mcp_proxy.messages import Message
from amends.integrations.postgres.fitting import count_leases, fit_contract
from amends.integrations.postgres.statements import append_comment
from amends.integrations.postgres.transactions import TRANSACTION, new_tag
from amends.schemas._record import Record
from amends.schemas.contract import Contract
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.ready_made import PACKAGE
from amends.tools.errors import Rejected

_TAG = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_TOKEN = re.compile(r"amends_((?:[0-9a-f]{2})+)_end")  # see amends.to_token
_LAST_COMMENT = "reads_last_comment"  # an installation of release 0.6.0 or older reads only a leading one


@cache
def load_contract() -> Contract:
    """Return the ready-made contract, for a step whose rows are not known when it starts."""
    return replace(Catalog(f"{PACKAGE}.postgres").resolve(TRANSACTION).contract, destroys_data="`true`")


class SqlCall(Record):
    """One call of an SQL tool.

    Attributes:
        arguments: The client's arguments.
        sql_argument: The name of the one that holds the SQL.
        ask: Calls the same tool for the proxy, and returns the response.
        forward: Sends the client's call with other arguments.
        features: What the database's installation was last seen to support. All of a server's calls share it.
    """

    arguments: Mapping[str, Any]
    sql_argument: str
    ask: Callable[[Mapping[str, Any]], Awaitable[Message]]
    forward: Callable[[Mapping[str, Any]], Awaitable[Exchange]]
    features: dict[str, bool]

    async def plan(self, contract: Contract) -> Plan:
        """Return the step to record. Raises Rejected if a write could go unlogged."""
        session = await self._select("amends.describe_session()")
        if session is None:
            raise Rejected(
                "The MCP server did not answer `select amends.describe_session()`. Check that it reaches its database "
                "and is not in a read-only mode, and that `amends postgres install` has been run there."
            )
        if not session["is_guarded"]:
            raise Rejected(
                f"The MCP server's role {session['role']} is not guarded, so its writes could not be undone. Run "
                f"`amends postgres install --guard {session['role']}`, and then restart the server."
            )
        if session["older_sessions"]:  # a pool may send the call through one of them
            raise Rejected(
                f"The role {session['role']} has sessions from before it was guarded, whose writes could not be undone "
                f"(pid {', '.join(map(str, session['older_sessions']))}). Restart the MCP server, or end them."
            )
        if session["uncovered"]:
            raise Rejected(
                f"A write to {', '.join(session['uncovered'])} could not be undone, because the trigger is missing. "
                "Run `amends postgres install` again, or exclude the table."
            )
        self.features[_LAST_COMMENT] = _LAST_COMMENT in session
        fitted = fit_contract(contract, count_leases(session["rows_max"]), session["keep_ms"])
        return Plan(fitted, step_input={"database": session["database"], "tag": new_tag()})

    async def run(self, tag: str) -> Report:
        """Forward the call under the tag of a recorded step, and report what it has committed."""
        if _TAG.fullmatch(tag) is None:
            raise Rejected("The agent did not record it with a tag. Give the agent the same release as the proxy.")
        arguments = dict(self.arguments)
        if isinstance(sql := arguments.get(self.sql_argument), str):  # otherwise the guard refuses any write
            comment = f"/* amends:{tag} */"
            may_append = self.features.get(_LAST_COMMENT, True)
            arguments[self.sql_argument] = append_comment(sql, comment) if may_append else f"{comment} {sql}"
        exchange = await self.forward(arguments)
        closed = await self._select(f"amends.close_tag('{tag}')")
        if closed is None and isinstance(exchange, NotSent):
            return Report(Status.REFUSED, "the MCP server did not run it")
        if closed is None:
            return Report(Status.UNKNOWN, "the database did not say what the call has committed")
        if not (tables := closed["tables"]):
            return Report(Status.INVALID, "it changed no rows")
        rows = sum(sum(counts.values()) for counts in tables.values())
        return Report(Status.SUCCEEDED, output={"rows": rows, **closed})

    async def _select(self, function: str) -> Any:
        """Return the value in a function's token, or None. The other arguments stay, as they may select a database."""
        response = await self.ask({**self.arguments, self.sql_argument: f"select {function}"})
        if found := _TOKEN.search(json.dumps(response.get("result"))):
            with suppress(ValueError):
                return json.loads(bytes.fromhex(found[1]))
        return None
