"""Calls on a declared resource that the real code of a release recorded can still be undone."""

import pytest
from tests.support.repetitions import last_in_ci
from tests.support.rest_service import TOKEN, Crm
from tests.upgrades.history import release, turns_of
from tests.upgrades.turns import new_world, take_turn

ADA = {"id": "ada", "city": "Rome", "plan": "basic"}
REQUESTS = [
    ("PUT", "/contacts/ada", ADA | {"city": "Oslo"}),
    ("PATCH", "/contacts/ada", {"city": "Paris"}),
    ("POST", "/contacts", {"city": "Bern"}),
]


@pytest.fixture(scope="module", params=last_in_ci(["0.5.0", "0.6.0", "0.7.0", "0.8.0"]))
def turn(request, tmp_path_factory):
    with turns_of(release(request.param, tmp_path_factory.mktemp("releases"))) as turn:
        yield turn


@pytest.mark.parametrize(
    ("edit", "phase"), [({}, "COMPENSATED"), ({"plan": "gold"}, "COMPENSATED"), ({"city": "London"}, "TURNED")]
)
def test_the_calls_are_undone_and_a_colleagues_edit_is_kept(turn, edit, phase):
    with Crm() as crm:
        crm.contacts["ada"] = dict(ADA)
        world = turn(new_world(), ("rest_agent", crm.url, TOKEN, REQUESTS))
        assert [each["city"] for each in crm.contacts.values()] == ["Paris", "Bern"]
        crm.contacts["ada"] |= edit
        ended = take_turn(world, [("use_crm", crm.url, TOKEN), ("work", 120)])
        assert (ended["end"][0], crm.contacts) == (phase, {"ada": ADA | edit})
