"""What the shared suite does not reach with the gateway's driver: generated scripts, repeats and takeovers."""

import asyncio
import itertools
import re
from pathlib import Path

import pytest
from tests.frameworks.differential.runs import compare
from tests.frameworks.differential.scripts import generate
from tests.frameworks.driver import GATEWAY, load_driver, selected_frameworks
from tests.frameworks.gateway_gaps import GAPS
from tests.frameworks.trips import Trip, car, flight, hotel

from amends.integrations import RolledBack

if GATEWAY not in selected_frameworks():
    pytest.skip("needs the gateway", allow_module_level=True)


def test_generated_scripts_without_wrappers_run_the_same_with_and_without_the_gateway():
    scenarios = [each for each in map(generate, range(30)) if not any("wrapper" in name for name in each.tool_names)]
    assert any(len(call.id) > 400 for each in scenarios for call in each.calls)
    comparisons = {each.seed: compare(GATEWAY, each) for each in scenarios}
    assert {seed: each.differences for seed, each in comparisons.items() if each.differences} == {}
    assert all(each.has_finished for each in comparisons.values())


@pytest.mark.parametrize("company", ["Avis", "Full"])
@pytest.mark.parametrize("mishap", ["the reply is lost", "the gateway is replaced"])
def test_a_mishap_before_each_reply_changes_no_outcome(backend, world, monkeypatch, mishap, company):
    from tests.frameworks.drivers.gateway import Replica

    post, seen = Replica.post, []

    def post_with_mishap(replica, path, body):
        if mishap == "the reply is lost":
            post(replica, path, body)
        elif path != "open" and body not in seen:
            seen.append(body)
            replica.close()
            replica.__init__()
        return post(replica, path, body)

    monkeypatch.setattr(Replica, "post", post_with_mishap)
    trip, made = Trip(load_driver(GATEWAY), flight(), hotel(), car(company), "Done."), ["flight Rome", "hotel Rome"]
    if company == "Full":
        with pytest.raises(RolledBack):
            asyncio.run(trip.run())
    else:
        assert asyncio.run(trip.run()).text == "Done."
    backend.advance("2m")
    assert (world.requests(), backend.incidents()) == ([f"car {company}", *made], [])
    assert (world.booked(), world.cancelled()) == (([], made) if company == "Full" else (["car Avis", *made], []))


def test_each_pattern_of_a_gap_still_matches_a_shared_test():
    files = [*Path(__file__).parent.glob("test_shared*.py"), Path(__file__).with_name("test_gate.py")]
    sources = [f"{file.name} {' '.join(file.read_text('utf-8').split())}" for file in files]
    patterns = itertools.chain(*GAPS.values())
    assert [each for each in patterns if not any(re.search(each, source) for source in sources)] == []
