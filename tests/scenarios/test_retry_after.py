"""A service that asks for a delay is not called before it is over."""

import json
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from tests.support.remote_services import http_remote, reply

from amends.compensators.declarative.connections import Connection
from amends.producers import default_runtime, recorder
from amends.tools import NotUndone, StillThere, Undone, Unknown, compensable
from amends.tools.definition.retry_after import delay_ms
from amends.tools.overrides.precedence import ContractSources

UNDO = {"http": {"method": "POST", "url": "{base}/cancel/{key}"}, "credentials": "shop"}
GET = {"method": "GET", "url": "{base}/order"}
VERIFY = {"http": GET, "undone_when": 410, "still_there_when": 200}
PROBE = {"http": GET, "present_when": 200, "absent_when": 410}
DATES = {"date": "Sun, 06 Nov 1994 08:49:37 GMT", "retry_after": "Sun, 06 Nov 1994 08:50:37 GMT"}


def waits(pipeline, replies, *, answered=True, **handlers):
    """Roll back an order, and return the seconds between the requests that the service saw."""
    times = []

    def answer(_):
        times.append(pipeline.now_ms / 1000)
        return replies[len(times) - 1]

    described = {"effect": "compensable", "undo": UNDO, **handlers}
    default_runtime().sources = ContractSources({"tools": {"shop.order": described}})
    with http_remote() as remote:
        remote.answer, pipeline.connections["shop"] = answer, Connection(url=remote.url)
        with pipeline.failing(), recorder.step("shop.order", {}) as step:
            if not answered:
                raise TimeoutError
            step.succeed({})
        pipeline.work(200)
    assert (pipeline.end(), len(times)) == (["COMPENSATED"], len(replies))
    return [later - earlier for earlier, later in pairwise(times)]


@pytest.mark.parametrize("headers", [{"retry_after": "60"}, DATES])
@pytest.mark.parametrize("status", [202, 429, 503])
def test_an_undo_waits(pipeline, status, headers):
    assert 60 <= waits(pipeline, [reply(status, **headers), reply(204)])[0] < 65


LIMITS = {
    "hourly": reply(403, date=DATES["date"], x_ratelimit_remaining="0", x_ratelimit_reset="784111837"),
    "secondary": reply(403, {"message": "You have exceeded a secondary rate limit."}),
    "told": reply(429, retry_after="60", x_ratelimit_remaining="0", x_ratelimit_reset="1800000000000"),
    "slack": reply(200, {"ok": False, "error": "ratelimited"}),
}


@pytest.mark.parametrize("limit", LIMITS)
def test_an_undo_waits_for_any_vendors_rate_limit(pipeline, limit):
    assert 60 <= waits(pipeline, [LIMITS[limit], reply(204)])[0] < 65


@pytest.mark.parametrize("limit", LIMITS)
def test_a_probe_waits_for_any_vendors_rate_limit(pipeline, limit):
    assert 60 <= waits(pipeline, [LIMITS[limit], reply(410)], answered=False, probe=PROBE)[0] < 65


def test_the_last_request_that_a_limit_allows_has_succeeded(pipeline):
    assert waits(pipeline, [reply(204, x_ratelimit_remaining="0")]) == []


def test_an_invalid_header_leaves_the_backoff(pipeline):
    assert waits(pipeline, [reply(429, retry_after="soon"), reply(204)])[0] < 5


def test_a_probe_waits(pipeline):
    assert 60 <= waits(pipeline, [reply(429, retry_after="60"), reply(410)], answered=False, probe=PROBE)[0] < 65


@pytest.mark.parametrize("undo_status", [202, 204, 503])
def test_a_verify_waits(pipeline, undo_status):
    replies = [reply(200, {}), reply(undo_status), reply(429, retry_after="60"), reply(410)]
    assert 60 <= waits(pipeline, replies, verify=VERIFY)[2] < 65


def test_a_guard_waits(pipeline):
    replies = [reply(429, retry_after="60"), reply(200, {}), reply(204), reply(410)]
    assert 60 <= waits(pipeline, replies, verify=VERIFY)[0] < 65


@pytest.mark.parametrize("undo_status", [202, 204])
def test_a_verify_that_finds_the_effect_waits(pipeline, undo_status):
    replies = [reply(200, {}), reply(undo_status), reply(200, {}, retry_after="60"), reply(410)]
    assert 60 <= waits(pipeline, replies, verify=VERIFY)[2] < 65


@pytest.mark.parametrize("statuses", [[103], [102, 103, 100, 103], [199]])
def test_interim_responses_and_their_headers_are_skipped(pipeline, statuses):
    interim = "".join(f"HTTP/1.1 {status} Wait\r\nRetry-After: 99\r\n\r\n" for status in statuses).encode()
    assert waits(pipeline, [interim + reply(429), interim + reply(200, body=json.dumps({}).encode())])[0] < 5


@pytest.mark.parametrize("first", [NotUndone("busy", retry_after="1m"), Unknown(retry_after=60)])
def test_a_python_undo_waits(pipeline, first):
    times = []

    @compensable("shop.order")
    def order() -> None: ...

    @order.undo(settles_in="5s")
    def cancel():
        times.append(pipeline.now_ms)
        return first if len(times) == 1 else None

    @order.verify
    def check():
        return Undone() if len(times) > 1 else StillThere()

    with pipeline.failing(order):
        order()
    pipeline.work(100)
    assert pipeline.end() == ["COMPENSATED"]
    assert 60_000 <= times[1] - times[0] < 65_000


NOW = datetime(1994, 11, 6, 8, 49, 37, tzinfo=UTC)
VALUES = {
    60_000: [
        " 60 ", "60, 30", 60.0, "1m", timedelta(minutes=1), NOW + timedelta(minutes=1),
        "Sun, 06 Nov 1994 08:50:37 GMT", "Sunday, 06-Nov-94 08:50:37 GMT", "Sun Nov  6 08:50:37 1994",
    ],
    3_600_000: ["86400", "9" * 5000, 10**400, "inf", "Fri, 31 Dec 9999 23:59:59 GMT"],
    0: [None, "", "-5", "nan", "soon", "²", "Sun, 06 Nov 1994 08:00:00 GMT", "Sun, 99 Nov 99999999999 08:00:00 GMT"],
}  # fmt: skip


@pytest.mark.parametrize("expected", VALUES)
def test_the_forms_of_a_delay(expected):
    assert [delay_ms(value, NOW) for value in VALUES[expected]] == [expected] * len(VALUES[expected])
