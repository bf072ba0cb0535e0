"""A role that is limited to a lane acts there and nowhere else, through every route that writes."""

import re
from contextlib import suppress

import pytest
from fastapi.routing import iter_route_contexts
from starlette.testclient import TestClient
from tests.support.pipeline import memory_pipeline
from tests.support.rewind_bench import RewindBench
from typer.testing import CliRunner

from amends.console.access_settings import AccessSettings
from amends.console.auth import command
from amends.console.auth.identity import Permission, map_lanes
from amends.console.auth.rules import is_public
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.server.app import create_app
from amends.console.store import Store
from amends.producers import workflow
from amends.schemas.topics import Topics
from amends.tools import NotApproved

SETTINGS = {
    "proxy_user_header": "X-User",
    "proxy_roles_header": "X-Groups",
    "proxy_addresses": ["127.0.0.1"],
    "admin_groups": ["shop-team", "crm-team"],
    "operator_groups": ["sre"],
    "group_lanes": {"shop-team": ["shop"], "crm-team": ["crm"]},
}


class Teams(RewindBench):
    def serve(self, tokens_file):
        self.services = self.console(**SETTINGS, tokens_file=tokens_file)
        self.http = TestClient(create_app(self.services), base_url="http://localhost", client=("127.0.0.1", 1))
        self.note = self.bank.tool("crm.note", lane="crm")

    def post(self, group, path, body, **options):
        return self.http.post(path, json=body, headers={"X-User": group, "X-Groups": group}, **options)

    def page(self, group, path):
        return self.http.get(path, headers={"X-User": group, "X-Groups": group}).text

    def act(self, group, action, target, id):
        return self.post(group, "/api/v1/actions", {"action": action, "target": target, "id": id, "reason": "r"})

    def fail_refund(self):
        self.bank.mode = "down"
        incident = self.fail("stuck", self.charge)
        self.bank.mode = "up"
        return incident.incident_id


@pytest.fixture
def teams(monkeypatch, tmp_path):
    with Store.temporary(Topics()) as store:
        for pipeline in memory_pipeline(monkeypatch):
            bench = Teams(pipeline, store)
            bench.serve(tmp_path / "tokens.json")
            yield bench


def test_every_write_but_a_preview_is_refused_to_another_team_and_not_to_the_owner(teams):
    teams.run("done")
    incident = teams.fail_refund()
    rewind = teams.post("sre", "/api/v1/rewinds", {"selection": {"ids": ["done"]}}).json()["data"]["id"]
    bulk = teams.post("sre", "/api/v1/bulk", {"action": "retry", "filter": {}}).json()["data"]["id"]
    action = {"action": "retry", "target": "incident", "id": incident, "reason": "r"}
    writes = [route.path for route in iter_route_contexts(teams.http.app.routes) if "POST" in (route.methods or ())]
    paths = [path for path in writes if not is_public(path) and not re.search("/(bulk|rewinds)$", path)]
    assert len(paths) >= 16
    for group, is_refused in (("crm-team", True), ("shop-team", False)):
        for path in paths:
            url = path.format(incident_id=incident, rewind_id=rewind, bulk_id=bulk)
            body = {"requests": [action]} if path.endswith("batch") else action
            response = teams.post(group, url, body, params=action, follow_redirects=False)
            assert (response.status_code == 403) == is_refused, (path, response.text)
        teams.pipeline.work(2)
        assert teams.bank.refunds == ({} if is_refused else {"stuck": 1})


def test_every_action_on_every_target_is_refused_to_another_team(teams):
    ids = {"incident": teams.fail_refund(), "workflow": "stuck", "tool": "shop.charge", "lane": "shop"}
    for action, row in ACTIONS.items():
        for target in [*row.on, "incident"]:
            assert teams.act("crm-team", action, target, ids.get(target, "x")).status_code == 403
    assert teams.decisions() == []
    for action, target in [("pause", "tool"), ("pause", "lane"), ("retry", "workflow")]:
        assert teams.act("shop-team", action, target, ids[target]).is_success


def test_a_child_in_another_lane_a_call_without_one_and_a_block_need_an_unlimited_operator(teams):
    teams.run("own")
    teams.run("mailed", (teams.charge, "mailed"), (teams.email, "ada"))
    with workflow("parent"):
        teams.charge("parent")
        assert teams.act("shop-team", "undo", "workflow", "parent").status_code == 403  # it is running
        teams.run("child", (teams.note, "child"))
    for subject in [("undo", "workflow", "parent"), ("undo", "workflow", "mailed"), ("block", "agent", "bad")]:
        assert [teams.act(group, *subject).status_code for group in ("shop-team", "sre")] == [403, 200]
    assert teams.act("shop-team", "undo", "workflow", "own").is_success


@pytest.mark.parametrize(
    ("path", "body"),
    [("rewinds", {"selection": {"ids": ["own", "other"]}}), ("bulk", {"action": "undo", "filter": {"agent": "bad"}})],
)
def test_a_rollbacks_preview_skips_the_other_teams_workflows(teams, path, body):
    teams.run("own")
    teams.run("other", (teams.note, "other"))
    whole, own = (teams.post(group, f"/api/v1/{path}", body).json()["data"] for group in ("sre", "shop-team"))
    assert (whole["count"], own["count"]) == (2, 1)
    assert "outside the lanes" in teams.page("shop-team", f"/rewinds/{own['id']}")
    refused = teams.page("shop-team", f"/rewinds/{whole['id']}")
    assert "may act only in the lane shop" in refused
    assert 'name="reason"' not in refused

    def change(rewind, what, **body):
        return teams.post("shop-team", f"/api/v1/rewinds/{rewind['id']}/{what}", body).status_code

    assert change(whole, "start", version=1, reason="r") == 403
    assert change(own, "leave-out", workflow_ids=["own"]) == 200
    assert change(own, "leave-out", put_back=["own", "other"]) == 200
    assert change(own, "start", version=3, reason="r") == 200
    teams.settle(teams.services.rewinds)
    assert teams.bank.refunds == {"own": 1}


def test_a_bulk_preview_skips_the_other_teams_incidents(teams):
    teams.fail_refund()
    body = {"action": "retry", "filter": {}}
    own, other = (teams.post(group, "/api/v1/bulk", body).json()["data"] for group in ("shop-team", "crm-team"))
    assert (own["count"], other["count"]) == (1, 0)
    assert "only in the lane crm" in other["members"][0]["note"]
    assert 'name="reason"' in teams.page("shop-team", f"/bulk/{own['id']}")
    refused = teams.page("crm-team", f"/bulk/{own['id']}")
    assert "only in the lane crm" in refused
    assert 'name="reason"' not in refused


def test_an_approval_belongs_to_the_lane_of_its_call(teams):
    wire = teams.bank.tool("shop.wire", call={"approval": True})
    with workflow("w", agent="bot"):
        with suppress(NotApproved):
            wire.options(approval_within="1ms")("w")
        [incident] = teams.open_incidents()
        answers = [teams.act(group, "approve", "incident", incident.incident_id) for group in ("crm-team", "shop-team")]
    assert [each.status_code for each in answers] == [403, 200]


def test_a_token_is_limited_and_its_options_say_so(teams, tmp_path):
    arguments = ["create", "ci", "--role=operator", "--lane=crm", f"--file={tmp_path / 'tokens.json'}"]
    headers = {"Authorization": f"Bearer {CliRunner().invoke(command.app, arguments).stdout.strip()}"}
    subject = {"target": "lane", "id": "shop"}
    [option] = teams.http.get("/api/v1/actions", params=subject, headers=headers).json()["data"]
    assert "only in the lane crm" in option["unavailable"]
    pause = subject | {"action": "pause", "reason": "r"}
    assert teams.http.post("/api/v1/actions", json=pause, headers=headers).status_code == 403


def test_an_unlimited_group_widens_only_its_own_role():
    lanes = map_lanes(["/shop-team", "crm-team", "sre", "staff"], AccessSettings(**SETTINGS))
    assert lanes == {Permission.APPROVE: ("crm", "shop")}


def test_a_misspelt_group_is_refused():
    with pytest.raises(ValueError, match="'shop-taem' has no role"):
        AccessSettings(**SETTINGS | {"group_lanes": {"shop-taem": ["shop"]}})
