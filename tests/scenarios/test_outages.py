"""A service is down for longer than the attempts of an undo or a probe last. Afterwards, its books must be right."""

from collections import Counter
from contextlib import suppress
from contextvars import Context
from functools import partial
from random import Random

import pytest

from amends.producers import workflow
from amends.schemas.policy import Around, Policy
from amends.testing import Sandbox
from amends.tools import KEY, Absent, LedgerUnavailable, Present, Step, compensable

DOTTED = ("pay.charge", "ship.label")


class BrokenError(Exception):
    pass


class Service:
    """Holds things by their keys. While it is down, requests fail with `error`."""

    def __init__(self, sandbox, name="pay.charge", *, has_probe=True, probe_options=None, resources=(), **undo_options):
        self.things = {}
        self.keys = set()
        self.undone = []
        self.requests_ms = []
        self.error = None
        self.broken_names = set()
        self.loses_answer = False
        self.takes_calls = False  # even while it is down, as if they had come just before

        def reach(name):
            self.requests_ms.append(sandbox.now_ms)
            if self.error or name in self.broken_names:
                raise self.error or TimeoutError

        @compensable(name, key_ttl="48h", resources=resources)
        def make(name: str, *, key: str = KEY) -> dict:
            if not self.takes_calls:
                reach("")
            if key not in self.keys:
                self.keys.add(key)
                self.things[key] = name
            if self.loses_answer:
                self.loses_answer = False
                self.error = TimeoutError
                raise TimeoutError
            return {"id": key, "name": name}

        @make.undo(arguments={"id": "output.id", "name": "input.name"}, **{"key_ttl": "48h", **undo_options})
        def remove(id: str, name: str, *, key: str = KEY) -> None:
            reach(name)
            if self.things.pop(id, None):
                self.undone.append(name)

        def find(step: Step) -> Present | Absent:
            reach(step.input["name"])
            return Present({"id": step.key}, evidence=step.key) if step.key in self.keys else Absent()

        if has_probe:
            make.probe(**probe_options or {})(find)
        self.make = make


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def fail(work, id="order", **options):
    with suppress(BrokenError, TimeoutError), workflow(id, confirm_within="1ms", **options):
        work()
        raise BrokenError


def fail_in_outage(service, id="order", error=TimeoutError):
    """Fail a workflow whose call has succeeded just before the service went down."""
    service.takes_calls = True
    service.error = error
    fail(lambda: service.make(id), id)


def kinds(sandbox):
    return sorted(each.kind for each in sandbox.incidents())


def assert_recovers(sandbox, *services):
    for service in services:
        service.error = None
    sandbox.advance("2h")
    assert [service.things for service in services] == [{}] * len(services)
    assert kinds(sandbox) == []


# --- outlasting -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("error", [TimeoutError, ConnectionRefusedError])
def test_a_lone_refund_outlasts_an_hour_under_one_incident(sandbox, error):
    pay = Service(sandbox)
    fail_in_outage(pay, error=error)
    sandbox.advance("3m")
    assert kinds(sandbox) == [], "it would not have been abandoned yet"
    sandbox.advance("80s")
    [opened] = sandbox.incidents()
    assert (opened.kind, opened.tool_name) == ("breaker_open", "pay.charge")
    assert error.__name__ in opened.detail
    sandbox.advance("1h")
    assert [each.opened_at_ms for each in sandbox.incidents()] == [opened.opened_at_ms]
    assert_recovers(sandbox, pay)


@pytest.mark.parametrize("has_probe", [True, False])
def test_a_lost_answer_is_found_after_the_outage(sandbox, has_probe):
    pay = Service(sandbox, has_probe=has_probe)
    pay.loses_answer = True
    fail(lambda: pay.make("order"))
    sandbox.advance("80s")
    assert kinds(sandbox) == ["breaker_open"]
    sandbox.advance("1h")
    assert kinds(sandbox) == ["breaker_open"]
    assert_recovers(sandbox, pay)
    assert pay.undone == ["order"]


def test_one_other_error_does_not_end_the_re_sends(sandbox):
    pay = Service(sandbox, has_probe=False)
    pay.loses_answer = True
    fail(lambda: pay.make("order"))
    sandbox.advance("5m")
    pay.error = KeyError
    pay.requests_ms.clear()
    while not pay.requests_ms:
        sandbox.advance("2s")
    assert_recovers(sandbox, pay)


def test_a_probe_that_waits_behind_failed_rechecks_is_reported(sandbox):
    pay = Service(sandbox)
    for number in range(8):
        sandbox.lose_request(pay.make)
        fail(lambda: pay.make("order"), f"order-{number}")
    sandbox.advance("30s")
    pay.error = TimeoutError
    sandbox.advance("3m")
    fail(lambda: pay.make("order"))
    sandbox.advance("80s")
    assert kinds(sandbox) == ["breaker_open"]
    assert_recovers(sandbox, pay)


def test_a_late_request_is_still_looked_for_after_a_long_outage(sandbox):
    pay = Service(sandbox)
    sandbox.lose_request(pay.make)
    fail(lambda: pay.make("order"))
    sandbox.advance("30s")
    pay.error = TimeoutError
    sandbox.advance("50m")
    assert kinds(sandbox) == []
    sandbox.advance("1h")
    assert kinds(sandbox) == ["breaker_open"]
    assert_recovers(sandbox, pay)


@pytest.mark.parametrize("is_answered", [True, False], ids=["undos", "probes"])
def test_many_waiting_workflows_share_the_trials(sandbox, is_answered):
    pay = Service(sandbox)
    pay.error = TimeoutError
    for number in range(30):
        if is_answered:
            fail_in_outage(pay, f"order-{number}")
        else:
            fail(lambda: pay.make("order"), f"order-{number}")
    sandbox.advance("10m")
    pay.requests_ms.clear()
    sandbox.advance("30m")
    assert len(pay.requests_ms) <= 31
    [incident] = sandbox.incidents()
    assert incident.attributes["waiting"] == "30"
    assert_recovers(sandbox, pay)
    assert max(Counter(pay.undone).values(), default=1) == 1


def test_an_undo_that_alone_keeps_timing_out_is_reported_and_holds_up_no_other(sandbox):
    pay = Service(sandbox)
    pay.broken_names.add("big")
    fail(lambda: pay.make("big"), "big")
    sandbox.advance("5m")
    [opened] = sandbox.incidents()
    for number in range(3):
        fail(lambda: pay.make("small"), f"small-{number}")
        sandbox.advance("70s")
        assert [each.opened_at_ms for each in sandbox.incidents()] == [opened.opened_at_ms]
    assert list(pay.things.values()) == ["big"]


# --- limits -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "options", "lasting", "kind"),
    [
        (KeyError, {}, "10m", "undo_failed"),
        (TimeoutError, {"attempts": 3}, "10m", "undo_failed"),
        (TimeoutError, {"attempts": 10}, "10m", "undo_failed"),
        (TimeoutError, {"retry_within": "20m"}, "30m", "undo_failed"),
        (TimeoutError, {"key_ttl": "20m"}, "30m", "undo_failed"),
        (TimeoutError, {"idempotency": "neither", "key_ttl": None}, "1m", "undo_failed"),
        (TimeoutError, {"window": "20m"}, "30m", "window_closed"),
        (TimeoutError, {"backoff_cap": "1h"}, "40h", "undo_failed"),
    ],
)
def test_an_abandoned_undo_is_never_repeated(sandbox, error, options, lasting, kind):
    pay = Service(sandbox, **options)
    fail_in_outage(pay, error=error)
    sandbox.advance(lasting)
    assert kinds(sandbox) == [kind]
    pay.error = None
    sandbox.advance("2h")
    assert (len(pay.things), kinds(sandbox)) == (1, [kind])


def test_a_probe_with_its_own_limit_gives_up(sandbox):
    pay = Service(sandbox, probe_options={"attempts": 5}, window="10s")
    pay.loses_answer = True
    fail(lambda: pay.make("order"))
    sandbox.advance("10m")
    assert "unknown" in kinds(sandbox)


def test_an_operators_retry_sends_a_trial_and_opens_no_other_incident(sandbox):
    pay = Service(sandbox)
    for number in range(8):
        fail_in_outage(pay, f"order-{number}")
    sandbox.advance("10m")
    pay.error = None
    sandbox.decide(sandbox.incidents()[0], "retry")
    assert (pay.things, kinds(sandbox)) == ({}, [])


@pytest.mark.parametrize("others", [0, 8])
def test_a_jobs_retry_does_not_wait_for_a_reported_outage(sandbox, others):
    pay = Service(sandbox)
    for id in [*map(str, range(others)), "order"]:
        fail_in_outage(pay, id)
    sandbox.advance("5m")
    earlier = len(sandbox.events())
    with pytest.raises(LedgerUnavailable, match="breaker_open"), workflow("order"):
        pytest.fail("the job has run before its refund")
    assert sum("on_existing" in each.attributes for each in sandbox.events()[earlier:]) == 1
    pay.error = None
    sandbox.advance("3m")
    with workflow("order", on_existing="retry"):
        pay.make("order")
    assert list(pay.things.values()) == ["order"]


# --- records that always fail -----------------------------------------------------------------------------------------


def break_orders(sandbox, pay, count):
    pay.broken_names.add("broken")
    for number in range(count):
        fail(lambda: pay.make("broken"), f"broken-{number}")
    sandbox.advance("20m")


@pytest.mark.parametrize("count", [5, 40])
def test_the_undo_of_an_old_call_gets_the_next_trial(sandbox, count):
    pay = Service(sandbox)

    def work():
        pay.make("healthy")
        Context().run(break_orders, sandbox, pay, count)

    fail(work, lease="30m")
    sandbox.advance("61s")
    assert (pay.undone, kinds(sandbox)) == (["healthy"], ["breaker_open"])


@pytest.mark.parametrize("names", [("broken", "healthy"), ("healthy", "broken")])
def test_a_broken_undo_does_not_take_the_trials_of_its_sibling(sandbox, names):
    pay = Service(sandbox, resources=["input.name"], key_ttl="6h")  # with this key, no undo skips the breaker
    break_orders(sandbox, pay, 5)
    fail(lambda: list(map(pay.make, names)))
    sandbox.advance("3m")
    assert pay.undone == ["healthy"]


def test_a_healthy_undo_that_has_failed_once_goes_before_the_broken_ones(sandbox):
    pay = Service(sandbox)
    break_orders(sandbox, pay, 10)
    sandbox.advance("20m")
    sandbox.lose_undo_answer(pay.make)
    fail(lambda: pay.make("healthy"))
    sandbox.advance("3m")
    assert sandbox.phase("order") == "COMPENSATED"


def test_an_early_try_does_not_use_up_a_short_lived_key(sandbox):
    pay = Service(sandbox, key_ttl="1h")
    break_orders(sandbox, pay, 5)
    pay.requests_ms.clear()
    for number in range(10):
        fail_in_outage(pay, f"order-{number}")
    sandbox.advance("1s")
    assert len(pay.requests_ms) <= 1


def test_a_jobs_retry_waits_for_its_own_hiccup_beside_a_broken_record(sandbox):
    pay = Service(sandbox)
    break_orders(sandbox, pay, 1)
    fail_in_outage(pay)
    sandbox.advance("100ms")
    pay.error = None
    with workflow("order", on_existing="retry"):
        assert pay.undone == ["order"]


def test_a_healthy_probe_gets_the_next_trial(sandbox):
    pay = Service(sandbox)
    sandbox.lose_answer(pay.make, times=None)
    break_orders(sandbox, pay, 20)
    fail(lambda: pay.make("healthy"))
    sandbox.advance("2m")
    assert pay.undone == ["healthy"]


@pytest.mark.parametrize("share", [0.05, 0.5, 0.9])
def test_healthy_undos_of_a_steady_stream_end_within_a_minute_under_one_page(sandbox, share):
    pay = Service(sandbox)
    break_orders(sandbox, pay, 5)
    [page] = sandbox.incidents()
    rng = Random(1)
    names = ["broken" if rng.random() < share else f"healthy-{number}" for number in range(40)]
    for number, name in enumerate(names):
        fail(partial(pay.make, name), f"order-{number}")
        sandbox.advance("10s")
        assert set(names[: max(0, number - 4)]) - {"broken"} <= set(pay.undone)
        assert [each.opened_at_ms for each in sandbox.incidents()] == [page.opened_at_ms]
    assert len(pay.requests_ms) < 500


# --- the order of undos -----------------------------------------------------------------------------------------------


def pay_and_ship(pay, ship, id="order", **options):
    ship.takes_calls = True
    ship.error = TimeoutError
    fail(lambda: ship.make(pay.make(id)["id"]), id, **options)


@pytest.mark.parametrize(("orders", "names"), [(1, ("charge", "label")), (1, DOTTED), (12, DOTTED)])
def test_a_refund_does_not_wait_for_another_service(sandbox, orders, names):
    pay, ship = (Service(sandbox, name) for name in names)
    for number in range(orders):
        pay_and_ship(pay, ship, f"order-{number}")
    sandbox.advance("10s")
    assert len(pay.things) == orders, "the order holds until the outage is reported"
    sandbox.advance("5m")
    assert (pay.things, len(ship.things)) == ({}, orders)
    assert_recovers(sandbox, pay, ship)


def test_a_refund_goes_on_when_its_own_service_returns_first(sandbox):
    pay = Service(sandbox)
    ship = Service(sandbox, "ship.label")
    pay_and_ship(pay, ship)
    pay.error = TimeoutError
    sandbox.advance("30m")
    pay.error = None
    sandbox.advance("2m")
    assert pay.things == {}
    assert [each.tool_name for each in sandbox.incidents()] == ["ship.label"]


@pytest.mark.parametrize(
    ("first", "second", "policy"),
    [
        ("desk.open", "desk.close", None),
        ("pay.charge", "ship.label", Policy(around_waiting=Around.HALT)),
    ],
)
def test_an_undo_that_could_interfere_keeps_its_place(sandbox, first, second, policy):
    earlier = Service(sandbox, first)
    later = Service(sandbox, second)
    pay_and_ship(earlier, later, policy=policy)
    sandbox.advance("30m")
    assert len(earlier.things) == 1
    assert_recovers(sandbox, earlier, later)


def test_tools_without_a_service_in_their_names_keep_their_order_if_both_are_down(sandbox):
    earlier = Service(sandbox, "open_ticket")
    later = Service(sandbox, "close_ticket")
    pay_and_ship(earlier, later)
    earlier.error = TimeoutError
    sandbox.advance("30m")
    earlier.error = None
    sandbox.advance("30m")
    assert len(earlier.things) == 1
    assert_recovers(sandbox, earlier, later)


@pytest.mark.parametrize(("shipped", "left"), [("order-1", 1), ("order-2", 0)])
def test_an_undo_keeps_its_place_behind_a_shared_resource(sandbox, shipped, left):
    pay, ship = (Service(sandbox, name, resources=["{order: input.name}"]) for name in DOTTED)
    ship.takes_calls = True
    ship.error = TimeoutError
    fail(lambda: (pay.make("order-1"), ship.make(shipped)))
    sandbox.advance("30m")
    assert len(pay.things) == left
    assert_recovers(sandbox, pay, ship)


def test_a_declared_dependency_keeps_its_place(sandbox):
    network = Service(sandbox, "network.create")
    machine = Service(sandbox, "machine.create")
    machine.takes_calls = True
    machine.error = TimeoutError
    fail(lambda: (network.make.options(call_id="net")("a"), machine.make.options(after=["net"])("b")))
    sandbox.advance("30m")
    assert len(network.things) == 1
    assert_recovers(sandbox, network, machine)


def test_an_undo_does_not_wait_until_its_window_has_closed(sandbox):
    pay = Service(sandbox, window="30m")
    payout = Service(sandbox, "pay.payout")
    pay_and_ship(pay, payout)
    sandbox.advance("1h")
    assert pay.things == {}
    assert_recovers(sandbox, pay, payout)
