"""The tools of the generated scripts: one for each way to declare a tool, each argument type, sync and async.

A call names its own result, and logs its arguments as the function received them. The log is the outside world.
"""

import dataclasses
import datetime
import decimal
import enum
import functools
import uuid
from typing import Literal

from pydantic import BaseModel

from amends.tools import compensable, contract, read_only

CONTRACTS = [__name__]
EFFECTS: list[str] = []
READS: list[str] = []


@dataclasses.dataclass
class Seat:
    row: int
    letter: str


class Guest(BaseModel):
    name: str
    born: datetime.date | None = None
    tags: list[str] = []


class Cabin(enum.Enum):
    ECONOMY = "economy"
    FIRST = "first"


class Receipt:
    """An object that has no JSON form."""

    def __repr__(self):
        return "<receipt 7>"


class Pages:
    """An iterator, which shows whether recording it has used it up."""

    def __init__(self):
        self.left = [1, 2]

    def __iter__(self):
        return self

    def __next__(self):
        if not self.left:
            raise StopIteration
        return self.left.pop()

    def __repr__(self):
        return f"<pages {self.left}>"


def _circular():
    booking = {"id": "b1"}
    booking["self"] = booking
    return booking


# Each result is built for its call, so that a run that changes one cannot affect the other run.
RESULTS = {
    "text": lambda: "Booked seat 1A.",
    "empty text": lambda: "",
    "padded text": lambda: "  two\nlines\t\n",
    "digits": lambda: "007",
    "text about errors": lambda: "No errors were found.",
    "non-ASCII": lambda: "Zürich 東京 😀 \u2028 \x00",
    "JSON object": lambda: '{"id":  "b1", "price": 1.50, "city": "Z\\u00fcrich"}',
    "JSON list": lambda: "[1,2 ,3]",
    "JSON null": lambda: "null",
    "broken JSON": lambda: '{"id": ',
    "dict": lambda: {"z": 1, "a": {"city": "Zürich", "seats": [1, None]}},
    "dict without an error": lambda: {"ok": True, "error": None, "status": "booked"},
    "dict with a secret": lambda: {"id": "b1", "api_key": "sk-test-123", "password": "hunter2"},
    "dict with other keys": lambda: {1: "one", "two": 2},
    "dict of objects": lambda: {"day": datetime.date(2030, 1, 2), "price": decimal.Decimal("1.50")},
    "empty dict": dict,
    "list": lambda: [1, "two", {"three": 3.0}],
    "empty list": list,
    "tuple": lambda: ("a", 1),
    "set": lambda: {7},
    "None": lambda: None,
    "False": lambda: False,
    "zero": lambda: 0,
    "large integer": lambda: 2**70,
    "float": lambda: 0.1 + 0.2,
    "infinity": lambda: float("inf"),
    "large text": lambda: "0123456789" * 120_000,
    "large list": lambda: [{"row": row} for row in range(2_000)],
    "dataclass": lambda: Seat(1, "A"),
    "model": lambda: Guest(name="Zoë", born=datetime.date(1990, 1, 2)),
    "list of models": lambda: [Guest(name="Ada"), Guest(name="Bo")],
    "bytes": lambda: b"ticket",
    "binary bytes": lambda: b"\xff\x00\xfe",
    "date": lambda: datetime.date(2030, 1, 2),
    "time": lambda: datetime.datetime(2030, 1, 2, 3, 4, 5, tzinfo=datetime.UTC),
    "UUID": lambda: uuid.UUID(int=7),
    "enum": lambda: Cabin.FIRST,
    "object": Receipt,
    "iterator": Pages,
    "dict with an iterator": lambda: {"pages": Pages()},
    "circular dict": _circular,
    "half a surrogate pair": lambda: "cut off at \ud83d",
    "nested JSON": lambda: '{"result":' * 600 + "1" + "}" * 600,
    "deep JSON": lambda: "[" * 5_000 + "]" * 5_000,
}


def _raise(error):
    raise error


# From a tool with side effects, these would be failures.
RESULTS_OF_READS = {
    "error text": lambda: "Error: the line 'disk full' is in the log",
    "exception text": lambda: "ValueError: found in the log",
    "error dict": lambda: {"error": "no such city"},
    "error JSON": lambda: '{"ok": false, "status": "error"}',
    "LookupError": lambda: _raise(LookupError("no such city: Zürich")),
    "TypeError": lambda: _raise(TypeError("a bug in the tool")),
    "TimeoutError": lambda: _raise(TimeoutError()),
}
STATE = "state"  # The result is the number of effects so far, so it shows a read that is answered from a record.

# The annotation of `value`, and what a model may send for it.
ARGUMENTS = {
    "text": (str, ["Rome", "", "Zürich 😀", '{"a": 1}', "12", "a\nb\\", "\ud83d", "x" * 300_000]),
    "integer": (int, [0, -3, 2**53 + 1, "12"]),
    "number": (float, [1.5, 2, 1e-9]),
    "flag": (bool, [True, False]),
    "optional": (str | None, [None, "Rome"]),
    "list": (list[int], [[], [3, 1, 2]]),
    "choice": (Literal["aisle", "window"], ["aisle"]),
    "enum": (Cabin, ["first"]),
    "date": (datetime.date, ["2030-01-02"]),
    "dataclass": (Seat, [{"row": 1, "letter": "A"}]),
    "model": (Guest, [{"name": "Zoë", "born": "1990-01-02", "tags": ["b", "a"]}, {"name": "Ada"}]),
}

WRITING_KINDS = ("decorated", "named", "unclassified", "wrapper")
READING_KINDS = ("decoratedread", "namedread", "unclassifiedread")


def name_tool(kind, argument, is_async):
    return f"{kind}_{argument}_{'async' if is_async else 'sync'}"


def is_read(name):
    return name.partition("_")[0] in READING_KINDS


def _act(name, number, result, value, note):
    (READS if is_read(name) else EFFECTS).append(f"{name}({number!r}, {value!r}, {note!r})")
    return len(EFFECTS) if result == STATE else (RESULTS | RESULTS_OF_READS)[result]()


@functools.cache
def build_plain_tool(name):
    """Return the tool as it is in a program that does not use amends."""
    return _define(name, _act)


def _define(name, act):
    _, argument, mode = name.split("_")
    annotation = ARGUMENTS[argument][0]

    def blocking(number: int, result: str, value: annotation, note: str = "none"):
        return act(name, number, result, value, note)

    async def awaitable(number: int, result: str, value: annotation, note: str = "none"):
        return act(name, number, result, value, note)

    function = awaitable if mode == "async" else blocking
    function.__name__ = function.__qualname__ = name
    function.__doc__ = "Act, and return the named result."
    return function


@functools.cache
def build_declared_tool(name):
    """Return the tool with its decorator, if its kind has one."""
    kind, function = name.partition("_")[0], build_plain_tool(name)
    if kind == "wrapper":
        return _define(name, _declared_act)  # It has no contract, and calls a declared tool.
    if kind == "decoratedread":
        return read_only(f"generated.{name}")(function)
    if kind == "decorated":
        function = compensable(f"generated.{name}")(function)
        function.undo(arguments={"number": "input.number"})(undo)
    return function


_declared_act = compensable("generated.act")(_act)
writes = contract("named_*", effect="compensable")
reads = contract("namedread_*", effect="read_only")


@_declared_act.undo(arguments={"number": "input.number"})
@writes.undo(arguments={"number": "input.number"})
def undo(number: int) -> None:
    EFFECTS.append(f"undo({number})")
