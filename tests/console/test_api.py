"""The JSON API as a script uses it, with a login."""

from __future__ import annotations

import json

import httpx
import pytest
from tests.console import shop
from tests.support.kafka_helpers import eventually

from amends.tools.arguments.resource_keys import resource_digests

pytestmark = [pytest.mark.kafka, pytest.mark.redis]


@pytest.fixture(scope="module")
def tokens_file(tmp_path_factory):
    return tmp_path_factory.mktemp("tokens") / "tokens.json"


@pytest.fixture(scope="module")
def tokens(headless_deployment, tokens_file):
    def create(role):
        variables = {"AMENDS_CONSOLE__TOKENS_FILE": str(tokens_file)}
        code, out, err = headless_deployment.cli("tokens", "create", role, "--role", role, **variables)
        assert code == 0, err
        return out.strip()

    return {role: create(role) for role in ("viewer", "operator", "approver")}


@pytest.fixture(scope="module")
def url(headless_deployment, tokens, tokens_file):
    with headless_deployment.another_console(AMENDS_CONSOLE__TOKENS_FILE=str(tokens_file)) as address:
        yield address


@pytest.fixture(scope="module")
def call(url, tokens):
    with httpx.Client(base_url=f"{url}/api/v1", trust_env=False, timeout=60) as http:

        def send(path, body=None, *, role="operator", **query):
            headers = {"Content-Type": "application/json"} | (
                {"Authorization": f"Bearer {tokens[role]}"} if role else {}
            )
            content = None if body is None else json.dumps(body)
            return http.request("GET" if body is None else "POST", path, content=content, params=query, headers=headers)

        yield send


def test_a_bulk_retry_refunds_what_was_previewed_once(headless_deployment, call):
    deployment = headless_deployment
    orders = deployment.stuck_refunds(3, agent="bulk")
    pages = [call("/incidents", agent="bulk", limit=2, wait=True).json()]
    pages.append(call("/incidents", agent="bulk", limit=2, after=pages[0]["next"]).json())
    assert sorted(row["incident"]["workflow_id"] for page in pages for row in page["items"]) == sorted(orders)
    assert (pages[0]["total"], pages[1]["next"], pages[0]["state"]["current"]) == (3, None, True)

    preview = call("/bulk", {"action": "retry", "filter": {"agent": "bulk"}}).json()["data"]
    assert (preview["count"], float(preview["totals"]["EUR"])) == (3, 75)
    (later,) = deployment.stuck_refunds(agent="bulk")
    deployment.shop.recover()
    assert call(f"/bulk/{preview['id']}/run", {"reason": "back"}, role="viewer").status_code == 403
    for _ in range(2):
        assert call(f"/bulk/{preview['id']}/run", {"reason": "back"}).json()["data"]["run_by"] == "token:operator"
    eventually(lambda: all(deployment.shop.refunds(order) for order in orders))
    eventually(lambda: call("/overview", wait=True) and call(f"/bulk/{preview['id']}").json()["data"]["finished"])
    assert [deployment.shop.refunds(order) for order in (*orders, later)] == [1, 1, 1, 0]


def test_the_token_decides_who_acts_and_what_is_allowed(headless_deployment, call, url, tokens, tmp_path):
    deployment = headless_deployment
    (order,) = deployment.stuck_refunds()
    deployment.shop.recover()
    incident = deployment.open_incidents(order)[0].incident_id
    option = call("/actions", target="incident", id=incident, wait=True).json()["data"][0]
    retry = {name: option[name] for name in ("action", "target", "id", "version")} | {"reason": "back", "by": "cfo"}
    assert [call("/actions", retry, role=role).status_code for role in (None, "viewer", "approver")] == [401, 403, 403]
    assert (
        call("/actions/batch", {"requests": [{"action": "approve", "target": "incident", "id": "x"}]}).status_code
        == 403
    )
    assert call("/actions", retry | {"dry_run": True}).json()["data"]["written"] == []

    (tmp_path / "token").write_text(tokens["operator"] + "\n")
    command = ("incidents", "resolve", incident, "--decision", "retry", "--reason", "back", "--by", "cfo", "--yes")
    assert deployment.cli(*command, api=True, AMENDS_CONSOLE__URL=url)[0] == 1
    code, _, err = deployment.cli(
        *command, api=True, AMENDS_CONSOLE__URL=url, AMENDS_CONSOLE__TOKEN_FILE=str(tmp_path / "token")
    )
    assert (code, "--by is ignored" in err) == (0, True)

    second = call("/actions", retry)
    assert (second.status_code, second.json()["error"]) == (409, "conflict")
    eventually(lambda: deployment.shop.refunds(order))
    assert [row["by"] for row in call("/audit", workflow=order, wait=True).json()["items"]] == ["token:operator"]
    assert deployment.shop.refunds(order) == 1


def test_a_name_in_the_request_is_ignored_with_a_login(headless_deployment, call):
    order = headless_deployment.order()
    call("/overview", wait=True)
    undo = {"action": "undo", "target": "workflow", "id": order, "reason": "test", "by": "cfo", "dry_run": True}
    assert [event["by"] for event in call("/actions", undo).json()["data"]["events"]] == ["token:operator"]


def test_holders_names_the_workflows_that_touch_a_resource(headless_deployment, call):
    deployment = headless_deployment
    wanted, _ = deployment.order(), deployment.order()
    (digest,) = resource_digests(shop.charge.tool.contract, {"order": wanted})
    found = call("/holders", digest=[digest, "0" * 16], wait=True).json()["data"]
    assert [(row["key"], row["workflow"]["workflow_id"]) for row in found] == [(digest, wanted)]
    assert call("/holders", digest=digest, within_ms=0).json()["data"] == []


def test_every_documented_read_answers(headless_deployment, call):
    deployment = headless_deployment
    (order,) = deployment.stuck_refunds(note="<b>\x1b")
    incident = deployment.open_incidents(order)[0].incident_id
    (letter,) = eventually(lambda: call("/dead-letters", workflow=order, wait=True).json()["items"])
    document = call("/openapi.json").json()
    rewind = call("/rewinds", {"selection": {"ids": [order]}}).json()["data"]["id"]
    parts = {"incident_id": incident, "dead_letter_id": letter["id"], "kind": "tool", "rewind_id": rewind}
    queries = {"/actions": {"target": "workflow"}, "/holders": {"resource": "x"}}
    queries["/workflows/case"] = {"workflow_offset": letter["letter"]["workflow_offset"]}
    reads = {path.removeprefix("/api/v1"): item["get"] for path, item in document["paths"].items() if "get" in item}
    assert len(reads) > 15
    for path, read in reads.items():
        assert read["description"]
        content, is_file = read["responses"]["200"]["content"], path.endswith(".csv")
        assert list(content) == ["text/csv"] if is_file else "$ref" in content["application/json"]["schema"]
        assert list(read["responses"]["4XX"]["content"]) == ["application/json"]
        if "bulk" not in path and "advice" not in path:
            needs_id = any(each["name"] == "id" for each in read.get("parameters", ()))
            query = queries.get(path, {}) | ({"id": order} if needs_id else {})
            response = call(path.format(**parts), role="viewer", **query)
            assert (path, response.status_code) == (path, 200)
            assert response.content.startswith(b"\xef\xbb\xbf") if is_file else response.json()["state"]["age_ms"] >= 0


ACTION = {"action": "retry", "target": "incident", "id": "x", "reason": "r"}


@pytest.mark.parametrize(
    ("path", "body", "query", "status", "code"),
    [
        ("/nowhere", None, {}, 404, "no_route"),
        ("/overview", {}, {}, 405, "no_route"),
        ("/incidents/unknown", None, {}, 404, "not_found"),
        ("/incidents/unknown/advice", {}, {}, 404, "advisor_off"),
        ("/dead-letters/a:1:" + "9" * 30, None, {}, 404, "not_found"),
        ("/bulk/unknown", None, {}, 404, "not_found"),
        ("/incidents", None, {"tol": "misspelt"}, 422, "invalid_request"),
        ("/incidents", None, {"limit": 0}, 422, "invalid_request"),
        ("/incidents", None, {"after": "nonsense"}, 422, "invalid_request"),
        ("/workflows", None, {"started_since_ms": 2**70}, 422, "invalid_request"),
        ("/holders", None, {}, 422, "invalid_request"),
        ("/actions", ACTION, {}, 404, "not_found"),
        ("/actions", ACTION | {"dryrun": True}, {}, 422, "invalid_request"),
        ("/actions", ACTION | {"reason": "\ud800"}, {}, 404, "not_found"),
        ("/actions", ACTION | {"id": "\ud800"}, {}, 422, "invalid_request"),
        ("/actions/batch", {"requests": [ACTION | {"dry_run": True}]}, {}, 422, "invalid_request"),
        ("/bulk", {"action": "retry", "filter": {"tol": "misspelt"}}, {}, 422, "invalid_request"),
        ("/bulk", {"action": "pause", "filter": {}}, {}, 422, "refused"),
    ],
)
def test_errors_have_one_format(call, path, body, query, status, code):
    response = call(path, body, **query)
    assert (response.status_code, response.json()["error"]) == (status, code)
    assert response.json()["message"]
