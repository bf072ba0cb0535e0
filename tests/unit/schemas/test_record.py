"""A `Record` is immutable, and has the fields of a dataclass."""

import copy
import dataclasses
import importlib
import pickle
from collections.abc import Mapping

import pytest
from pydantic import TypeAdapter
from tests.support.record_samples import full

from amends.schemas._record import Record, field, replace
from amends.schemas.facts import ShownUndo, StepEvent


@dataclasses.dataclass(frozen=True, slots=True)
class Plain:
    name: str
    count: int = 3
    more: Mapping[str, str] = dataclasses.field(default_factory=dict)


class Compact(Record):
    name: str
    count: int = 3
    more: Mapping[str, str] = field(default_factory=dict)


@pytest.mark.parametrize(
    ("positional", "named"),
    [(("a",), {}), (("a", 4, {"b": "c"}), {}), ((), {"name": "a", "more": {"b": "c"}}), (("a",), {"more": None})],
)
def test_it_has_the_values_of_the_dataclass(positional, named):
    made, plain = Compact(*positional, **named), Plain(*positional, **named)
    assert dataclasses.asdict(made) == dataclasses.asdict(plain)
    assert dataclasses.astuple(made) == dataclasses.astuple(plain)
    assert repr(made) == repr(plain).replace("Plain", "Compact")
    assert made == Compact(*positional, **named) == copy.deepcopy(made) == pickle.loads(pickle.dumps(made))
    assert dataclasses.replace(made, count=9) == replace(made, count=9) == Compact(made.name, 9, made.more)


def test_it_has_the_fields_of_the_dataclass():
    def described(kind):
        return [(f.name, f.type, f.default, f.default_factory, f.kw_only) for f in dataclasses.fields(kind)]

    assert dataclasses.is_dataclass(Compact)
    assert described(Compact) == described(Compact("a")) == described(Plain)
    assert Compact("a").more is not Compact("a").more


def test_keyword_only_and_inherited_fields_are_described():
    class Named(Compact, kw_only=True):
        first: int = 1
        second: int

    found = [(f.name, f.default, f.kw_only) for f in dataclasses.fields(Named)]
    assert found[1] == ("count", 3, False)
    assert found[3:] == [("first", 1, True), ("second", dataclasses.MISSING, True)]


@pytest.mark.parametrize(("positional", "named"), [((), {}), (("a", 1, {}, 2), {}), (("a",), {"other": 1})])
def test_it_rejects_wrong_arguments(positional, named):
    with pytest.raises(TypeError):
        Compact(*positional, **named)


def test_it_is_frozen():
    with pytest.raises(AttributeError, match="immutable"):
        Compact("a").name = "b"
    with pytest.raises(AttributeError, match="immutable"):
        del Compact("a").name


def test_equal_records_are_one_key_and_other_classes_differ():
    class Other(Record):
        step_id: str
        version: int

    assert len({ShownUndo("a", 1), ShownUndo("a", 1), ShownUndo("a", 2), Other("a", 1)}) == 3


def test_it_matches_by_position():
    match Compact("a"):
        case Compact(name, count):
            assert (name, count) == ("a", 3)
        case _:
            pytest.fail("no match")


def test_pydantic_dumps_and_validates_it():
    adapter, event = TypeAdapter(StepEvent), full(StepEvent)
    assert adapter.validate_python(adapter.dump_python(event)) == event


def test_no_record_uses_the_field_function_of_dataclasses():
    """msgspec would take the `Field` object itself as the default value."""
    for module in ("producers", "processors.command", "compensators.command"):
        importlib.import_module(f"amends.{module}")
    kinds = Record.__subclasses__()
    for kind in kinds:
        kinds += kind.__subclasses__()
        assert not any(isinstance(default, dataclasses.Field) for default in kind.__struct_defaults__), kind
