"""What keeps the agent core readable, and its notes compatible."""

import graphlib
import inspect
from types import SimpleNamespace

import grimp
import pytest

from amends.integrations._patching import list_patches, patch
from amends.integrations.agents.conversation.notes import read_note
from amends.integrations.agents.state import states
from amends.schemas.facts import WorkflowEvent, WorkflowStatus

PACKAGE = "amends.integrations.agents"


@pytest.mark.slow
def test_the_agent_core_has_no_import_cycle():
    graph = grimp.build_graph("amends", cache_dir=None)
    modules = graph.find_descendants(PACKAGE)
    imports = {module: graph.find_modules_directly_imported_by(module) & modules for module in modules}
    assert len(list(graphlib.TopologicalSorter(imports).static_order())) == len(modules) > 40


def test_the_table_of_states_shows_every_transition():
    rows = [line.split("|") for line in states.__doc__.splitlines() if line.startswith("| ")][1:]
    shown = {row[1].strip(): {each.name for each in states.State if each.name in row[3]} for row in rows}
    assert shown == {state.name: {each.name for each in states.NEXT.get(state, ())} for state in states.State}


@pytest.mark.parametrize(
    "attributes",
    [
        {"kept_open": "true"},
        {"continued_by": "5f", "only_if_kept": "true"},
        {"call_id_owners": "a1:b2 c3:d4"},
        {"call_without_step": '["pay", false, "compensable", "d1", "", "call_\\ud800"]'},
        {"calls_done": '[["pay", "k1", "chat/1", false, true, false]]'},
        {"changed_step": "s1", "change": "in doubt"},
        {"open_children": '{"paused": [], "stopped": {"chat/1/a": null}}'},
        {"awaits_approvals": '{"calls": [["a", "a", false, [["w", 3, "s", ""]]]], "declined": [], "digests": {}}'},
    ],
    ids=lambda attributes: next(iter(attributes)),
)
def test_a_note_is_read_and_written_as_release_0_4_wrote_it(attributes):
    event = WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, attributes={**attributes, "child_step": "[]"})
    assert read_note(event).to_attributes() == attributes


def test_a_patch_is_listed_until_it_is_removed_and_keeps_the_kind_of_its_method():
    class Client:
        def stream(self):
            yield 1

    remove = patch((Client, "stream", lambda original, client: iter([*original(client), 2])))
    seen = SimpleNamespace(items=list(Client().stream()), listed=[name for name in list_patches() if "Client" in name])
    assert inspect.isgeneratorfunction(Client.stream)
    remove()
    assert (seen.items, list(Client().stream())) == ([1, 2], [1])
    assert [name for name in seen.listed if name not in list_patches()] == [f"{__name__}.{Client.__qualname__}.stream"]
