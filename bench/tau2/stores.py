"""One database per case, with untouched records shared between cases.

A domain's database takes tens of megabytes, and there are hundreds of cases. Each case therefore copies a record only
when it first accesses it, which is invisible to the domain's tools. A hash check at the end confirms that no tool
modified a shared record.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from bench.tau2.domains import KITS, database_of
from bench.tau2.touched import RecordAddress, touched


class Table(dict[str, Any]):
    """A case's view of a shared table. Records are copied on first access."""

    def __init__(self, shared: Mapping[str, Any]) -> None:
        super().__init__(shared)
        self.shared = shared
        self._own: set[str] = set()

    def __getitem__(self, key: str) -> Any:
        if key not in self._own:
            super().__setitem__(key, deepcopy(super().__getitem__(key)))
            self._own.add(key)
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key in self else default

    def __setitem__(self, key: str, value: Any) -> None:
        self._own.add(key)
        super().__setitem__(key, value)

    def changed(self) -> Iterator[str]:
        """Yield the keys whose records differ from the shared table."""
        for key in self._own | (set(self.shared) - set(self)):
            if _dumped(super().get(key)) != _dumped(self.shared.get(key)):
                yield key


def _dumped(record: Any) -> Any:
    return None if record is None else record.model_dump()


@cache
def shared_database(domain: str) -> Any:
    return database_of(domain)


@dataclass
class Store:
    """The database of one case, with the domain's tools bound to it."""

    domain: str
    kit: Any = field(init=False)
    tables: dict[str, Table] = field(init=False)

    def __post_init__(self) -> None:
        shared = shared_database(self.domain)
        own = shared.model_copy()
        self.tables = {}
        for name in type(shared).model_fields:
            if isinstance(value := getattr(shared, name), dict):
                self.tables[name] = Table(value)
                setattr(own, name, self.tables[name])
        self.kit = KITS[self.domain](own)

    def call(self, tool: str, arguments: Mapping[str, Any]) -> Any:
        """Run one of the domain's tools. It raises ValueError if it rejects the call."""
        return self.kit.use_tool(tool, **deepcopy(dict(arguments)))

    def dry_run(self, tool: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return the image that a write would leave, by running it on a scratch copy of the database."""
        scratch = Store(self.domain)
        for name, table in self.tables.items():
            for key in table.changed():
                scratch.tables[name][key] = deepcopy(table[key])
        with suppress(ValueError):
            scratch.call(tool, arguments)
        return scratch.image(arguments)

    def image(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return the records that a write with these arguments may change. A missing record is None."""
        return {str(address): self.read(str(address)) for address in touched(self.tables, arguments)}

    def restore(self, image: Mapping[str, Any]) -> None:
        """Restore the records in `image`, deleting those that it has as None."""
        for name, record in image.items():
            self._write(RecordAddress.parse(name), record)

    def differs(self) -> list[str]:
        """Return the names of the records that differ from the initial state."""
        return [f"{name}/{key}" for name, table in self.tables.items() for key in table.changed()]

    def read(self, name: str) -> Any:
        """Return one record, or None if it does not exist."""
        address = RecordAddress.parse(name)
        record = self.tables[address.table].get(address.key)
        if record is not None and address.date:
            record = record.dates.get(address.date)
        return None if record is None else record.model_dump(mode="json")

    def _write(self, address: RecordAddress, record: Any) -> None:
        table = self.tables[address.table]
        if address.date:
            flight = table[address.key]
            whole = flight.model_dump(mode="json")
            table[address.key] = type(flight).model_validate(
                {**whole, "dates": {**whole["dates"], address.date: record}}
            )
        elif record is None:
            table.pop(address.key, None)
        else:
            kind = type(next(iter(table.shared.values())))
            table[address.key] = kind.model_validate(record)
