"""The public dataclasses of 0.2.0 can still be extended, which a msgspec record cannot."""

import dataclasses
import json
import pkgutil

import msgspec
import pytest
from tests.compatibility.modules import ROOT

from amends.producers import Failed, Story, Succeeded
from amends.schemas.contract import Contract
from amends.tools import CallOptions, RunningStep

CREATED_FOR_EVERY_EVENT = {"Batch", "BoundCall", "Bounded", "Outgoing", "StepEvent", "WorkflowEvent"}


@pytest.mark.filterwarnings("ignore:.* has moved to:DeprecationWarning")
def test_only_the_classes_that_every_event_needs_are_records():
    names = json.loads((ROOT / "tests/data/surface/0.2.0.json").read_text())["names"]
    packages = ("amends.kafka.", "amends.producers.", "amends.schemas.", "amends.tools.")
    of_modules = [name for name in names if name.startswith(packages) and name.rpartition(".")[0].islower()]
    public = map(pkgutil.resolve_name, of_modules)
    records = {kind.__name__ for kind in public if isinstance(kind, type) and issubclass(kind, msgspec.Struct)}
    assert records == CREATED_FOR_EVERY_EVENT


@pytest.mark.parametrize("kind", [CallOptions, Contract, Failed, RunningStep, Story, Succeeded])
def test_a_subclass_can_add_a_field(kind):
    @dataclasses.dataclass(frozen=True)
    class Tagged(kind):
        tag: str = dataclasses.field(default="none", kw_only=True)

    given = {field.name: "given" for field in dataclasses.fields(kind)}
    assert dataclasses.asdict(Tagged(**given)) == {**given, "tag": "none"}
