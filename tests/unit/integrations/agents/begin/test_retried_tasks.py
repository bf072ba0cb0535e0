"""A protected batch agent whose job is delivered again."""

from contextlib import nullcontext, suppress

import pytest
from tests.support.upgrade_shop import BrokenError, Shop

from amends.integrations import RolledBack, answering
from amends.integrations.tool_loop import protect


def run_agent(tool, arguments, *, fails=False, **options):
    with protect({"act": tool}, unclassified="allow", **options).task() as task:
        task.call_tools([("act", arguments, "call_0")])
        if fails:
            raise BrokenError
        task.finish("Done.")


@pytest.mark.parametrize("options", [{}, {"workflow_id": "job", "on_existing": "retry"}])
def test_a_retry_runs_its_sub_agent_again_although_the_model_repeats_its_ids(amends_sandbox, options):
    shop = Shop()

    def delegate() -> None:
        run_agent(shop.book, {"guest": "ada"})

    for fails in (True, False):
        with suppress(BrokenError), nullcontext() if options else answering("job"):
            run_agent(delegate, {}, fails=fails, **options)
    amends_sandbox.settle()
    assert (len(shop.bookings), amends_sandbox.incidents()) == (1, [])


def test_a_late_duplicate_does_not_redo_what_an_operator_has_rolled_back(amends_sandbox):
    shop = Shop()
    with answering("job"):
        run_agent(shop.book, {"guest": "ada"})
    amends_sandbox.roll_back(*amends_sandbox.workflows())
    amends_sandbox.settle()
    with pytest.raises(RolledBack, match="by an operator"), answering("job"):
        run_agent(shop.book, {"guest": "ada"})
    assert shop.bookings == {}
