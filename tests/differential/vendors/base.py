"""What the generator and the oracle need to know about a vendor: its calls, its state and its residues."""

from collections.abc import Callable
from dataclasses import dataclass, field

from tests.services.catalog.servers import Front

LOSE_REQUEST, LOSE_RESPONSE = "request", "answer"


@dataclass(frozen=True)
class Selector:
    """Fills a placeholder with an existing object.

    Attributes:
        render: Returns the source text for an object's id and fields.
        is_built_on: Whether a call that names the object needs it to stay. A refund or a copy does not.
    """

    kind: str
    where: Callable = lambda _fields: True
    render: Callable = lambda id, _fields: repr(id)
    is_built_on: bool = True


@dataclass(frozen=True)
class Residue:
    """A difference that an undo may leave, if its contract's `residue` contains `phrase`.

    `applies` takes the kind of an object, the name of the field that differs, and the object's final fields.
    """

    phrase: str
    applies: Callable


@dataclass(frozen=True)
class Family:
    """Calls that work on the same few objects, so that a short program has conflicts.

    A call is a line of Python with `$placeholders`, after the name of its contract and a colon. A placeholder
    is a selector, or one of `Draw`'s values.

    Attributes:
        setup: The lines that create the objects which exist before every program.
        calls: Each is a line, or a tuple of lines that run in order.
        foreign: Lines without a contract, with which the second actor builds on objects.
        sources: Pairs of an expression that reads some data, and the line that destroys that data.
        sinks: Lines that store `$text`.
    """

    name: str
    vendor: str
    setup: tuple
    calls: tuple
    selectors: dict
    foreign: tuple = ()
    sources: tuple = ()
    sinks: tuple = ()


@dataclass
class HttpVendor:
    """A double behind a loopback server. Subclasses add `create_double`, `create_clients` and `read`."""

    front: Front = field(init=False)

    def start(self, stack):
        self.front = stack.enter_context(Front(None))

    def reset(self, _families):
        self.front.answer, self.front.lose = self.create_double(), None
        self.front.requests.clear()

    def lose(self, what):
        """Lose the next write or its response. None cancels that."""
        self.front.lose = what

    def count_writes(self):
        return sum(each.method != "GET" for each in self.front.requests)


def prefixed(prefix, values):
    """Return each entry of a mapping as a field of its own, so that writers of different entries do not conflict."""
    return {f"{prefix}.{name}": value for name, value in values.items()}
