"""A ledger may hold a contract that no declaration accepts. Its steps are still undone."""

from dataclasses import replace

import pytest

from amends.testing import Sandbox
from amends.tools import compensable


@pytest.mark.parametrize("resource", ["calendar", "input..day", "lenght(input.day)"])
def test_a_step_with_an_invalid_resource_and_a_refusal_that_matches_5xx_is_undone(resource):
    cancelled = []

    def declare():
        book = compensable("calendar.book")(lambda day: {"id": day})
        book.undo(arguments={"booking": "output.id"})(lambda booking: cancelled.append(booking))
        return book

    stored = declare()
    stored.tool.terms = replace(stored.tool.terms, resources=(resource,))
    stored.tool.refused_by = ("requests.exceptions.HTTPError",)
    assert stored.tool.contract.resources == (resource,)
    assert stored.tool.contract.refused_by == ("requests.exceptions.HTTPError",)
    with Sandbox() as box:
        with box.failing_workflow():
            stored("Monday")
            declare()  # the compensator's code has been corrected since
        assert (cancelled, box.phase(), box.incidents()) == (["Monday"], "COMPENSATED", [])
