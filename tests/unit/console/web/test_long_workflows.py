"""The pages of a workflow and of its incidents stay small and readable, however long the workflow is."""

from __future__ import annotations

import html
import re

import pytest
from tests.support.console_pages import read_page
from tests.support.workflow_trees import WorkflowTrees

from amends.console.store import Store
from amends.console.views.causes import simplify_error
from amends.console.web.display.folding import fold_rows
from amends.console.web.display.text import split_cause
from amends.processors.output.backlog import Item
from amends.producers import workflow
from amends.schemas.topics import Topics


@pytest.fixture
def shop(pipeline):
    return WorkflowTrees(pipeline)


@pytest.fixture
def read(shop):
    with Store.temporary(Topics()) as store:

        def catch_up():
            shop.pipeline.work(10)
            store.ingest(shop.records())
            return store

        yield catch_up


def list_steps(page):
    return [int(number) for number in re.findall(r'class="ordinal">(\d+)', page)]


@pytest.mark.slow
def test_a_long_workflow_opens_at_its_stuck_step_and_links_reach_every_other(shop, read):
    shop.stuck.add("line-60")
    with shop.pipeline.failing():
        for number in range(1, 121):
            shop.charge(f"line-{number}")
    store = read()
    page = read_page(store, f"/incidents/{store.incident_records()[0].incident_id}")
    assert (list_steps(page), len(page) < 40_000, "119 of 120" in page) == ([61, 60, 59], True, True)
    assert list_steps(read_page(store, "/workflows/show?id=w")) == [59, 60, 61]
    while link := re.search(r'href="([^"#]+)#steps" data-show', page):
        page = read_page(store, html.unescape(link[1]))
    assert list_steps(page) == list(range(120, 0, -1))


@pytest.mark.slow
def test_many_stuck_children_make_a_small_page_and_one_series_of_metrics(shop, read):
    shop.stuck |= {f"invoice-{number}" for number in range(20, 100)}
    with shop.pipeline.failing():
        for number in range(100):
            shop.child(f"invoice-{number}", 10)
    page = read_page(read(), "/workflows/show?id=w")
    assert len(page) < 40_000
    expected = ("100 child workflows", "80 open", "1,000.00", "800.00", "75 more workflows")
    assert [text for text in expected if text not in page] == []
    totals = shop.pipeline.partition.backlog().totals
    assert {
        (group.kind, group.tool): total.items for group, total in totals.items() if group.item is Item.INCIDENT
    } == {
        ("undo_failed", "shop.charge"): 80,
        ("child_waits", ""): 80,
    }


@pytest.mark.parametrize(
    "show", ["", "x", "steps.9-2", "steps.-1-5", "steps.²-³", "events.1-30", "steps.1-" + "9" * 50]
)
def test_an_address_that_names_no_rows_unfolds_nothing(show):
    runs = fold_rows("steps", [(number, "") for number in range(1, 31)], [15], show)
    assert [(len(run.rows), run.is_folded) for run in runs] == [(14, True), (1, False), (15, True)]


def test_a_workflow_says_paused_only_until_it_is_resumed(read):
    with workflow("w") as scope:
        scope.pause("ask Ann", "2d")
    page = read_page(read(), "/workflows/show?id=w")
    assert (">Paused<" in page, ">Running<" in page, "172800" in page) == (True, False, False)
    assert ">Paused</span>" in read_page(read(), "/workflows")
    with workflow("w", on_existing="resume"):
        page = read_page(read(), "/workflows/show?id=w")
    assert (">Paused<" in page, ">Running<" in page) == (False, True)


@pytest.mark.parametrize(
    ("why", "shown"),
    [
        ("all 2 attempts were used; last error: E: down.", ("all 2 attempts were used.", "E: down")),
        ("the last may have taken effect: E: down.", ("the last may have taken effect.", "E: down")),
        ("E: down, so nothing was sent.", ("E: down, so nothing was sent.", "")),
        ("its window closed.", ("its window closed.", "E: down")),
    ],
)
def test_an_incident_shows_its_error_once(why, shown):
    assert split_cause(f"Why: {why}\nStep 1.", "E: down") == shown


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("E: ('Connection aborted.', Closed('no answer'))", "E: Connection aborted: Closed('no answer')"),
        ("E: (1205, 'Lock wait timeout')", "E: 1205: Lock wait timeout"),
        ("the agent failed: builtins.TimeoutError: ", "the agent failed: TimeoutError"),
        ("duplicate key (a, b)=(1, 2)", "duplicate key (a, b)=(1, 2)"),
    ],
)
def test_an_error_is_shown_without_python_punctuation(error, shown):
    assert simplify_error(error) == shown
