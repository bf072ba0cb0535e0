"""A request that finds its effect already there never undoes it."""

import contextlib
import uuid

import httpx
import pytest
import requests
import stripe
import yaml
from tests.support.payment_rig import payment_rig
from tests.support.payment_service import KEYED, LOSE_REQUEST, LOSE_RESPONSE, REPLAYING, payment_contracts, probe

from amends.integrations import intercept
from amends.integrations.durable import Activities, Activity
from amends.integrations.outgoing.origins import KeyedResponses
from amends.producers import current_run_id, workflow
from amends.schemas.commands import Phase
from amends.schemas.facts import Origin
from amends.tools.errors import ContractError, Rejected

KEYS = ["cart-1", "3f2b8c1e-5a47-4d09-9c36-7e1f0a2b4c68"]


@pytest.fixture
def rig():
    with payment_rig(REPLAYING, probe=probe(by_key=True)) as rig:
        yield rig


@pytest.fixture
def sdk(monkeypatch):
    """A rig for Stripe's SDK, which generates keys and retries above the HTTP client."""
    monkeypatch.setattr(stripe.HTTPClient, "_sleep_time_seconds", lambda *_, **__: 0)
    with payment_rig(REPLAYING, probe=probe(by_key=True), idempotency="neither") as rig:
        rig.client = stripe.StripeClient("sk_test_a", base_addresses={"api": rig.service.url}, max_network_retries=1)
        yield rig


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("asynchronous", [False, True])
def test_a_failed_second_submission_keeps_the_first_payment(rig, key, asynchronous):
    with workflow("first"):
        paid = rig.pay(key)
    with rig.sandbox.failing_workflow():
        assert rig.pay(key, asynchronous=asynchronous) == paid
    assert (rig.service.held, rig.incidents(), rig.sandbox.phase()) == (1, [], Phase.COMPENSATED)


@pytest.mark.parametrize("asynchronous", [False, True])
def test_the_replay_of_a_refunded_payment_is_an_error_without_effect(rig, asynchronous):
    with rig.sandbox.failing_workflow("first"):
        rig.pay("cart-1")
    with rig.sandbox.failing_workflow(), pytest.raises(Rejected, match=r"has since been undone\. .*current_run_id"):
        rig.pay("cart-1", asynchronous=asynchronous)
    assert (len(rig.service.refunds), rig.incidents()) == (1, [])


def test_the_retry_of_a_failed_child_does_not_succeed_with_the_payment_that_is_being_refunded(rig):
    rig.sandbox.fail_undo("payments.pay", times=2)
    with workflow("order"):
        with contextlib.suppress(KeyError), workflow("first"):
            rig.pay("cart-1")
            raise KeyError
        with pytest.raises(Rejected, match="has since been undone"), workflow("second"):
            rig.pay("cart-1")
    assert (len(rig.service.refunds), rig.service.held) == (1, 0)


@pytest.mark.parametrize("in_child", [False, True])
def test_the_retry_of_a_failed_job_does_not_succeed_with_the_payment_that_is_being_refunded(rig, in_child):
    rig.sandbox.fail_undo("payments.pay", times=2)
    with contextlib.suppress(KeyError), workflow("first"):
        with workflow("child") if in_child else contextlib.nullcontext():
            rig.pay("cart-1")
        raise KeyError
    with pytest.raises(Rejected, match="has since been undone"), workflow("second"):
        rig.pay("cart-1")
    assert (len(rig.service.refunds), rig.service.held) == (1, 0)


@pytest.mark.parametrize("faults", [[], [LOSE_RESPONSE], [LOSE_REQUEST]])
def test_a_retried_job_pays_once_and_needs_no_operator_if_its_key_has_the_runs_id(rig, faults):
    rig.service.write_faults.extend(faults)
    with contextlib.suppress(Exception), workflow("job", on_existing="retry"):
        rig.pay(f"cart-1-{current_run_id()}")
        raise KeyError
    with workflow("job", on_existing="retry"):
        rig.pay(f"cart-1-{current_run_id()}")
    rig.sandbox.advance("12m")
    assert (rig.service.held, rig.incidents()) == (1, [])


def test_a_replay_whose_object_cannot_be_read_is_not_reported_as_a_success(rig):
    rig.service.pay("cart-1")
    rig.service.read_faults.append((403, {}))
    with rig.sandbox.failing_workflow(), pytest.raises(Rejected, match=r"could not be checked .*answered 403"):
        rig.pay("cart-1")
    assert (rig.service.held, rig.incidents()) == (1, [])


def test_the_replay_of_a_key_that_amends_made_is_undone(rig):
    rig.service.write_faults.append(LOSE_RESPONSE)
    with rig.sandbox.failing_workflow():
        rig.pay(retries=1)
    assert (len(rig.service.payments), rig.service.held, rig.incidents()) == (1, 0, [])


def test_the_replay_of_a_key_that_an_sdk_made_is_undone(sdk):
    sdk.service.write_faults.append(LOSE_RESPONSE)
    with sdk.sandbox.failing_workflow():
        sdk.client.v1.charges.create({"amount": 5})
    assert (len(sdk.service.payments), sdk.service.held, sdk.incidents()) == (1, 0, [])


@pytest.mark.parametrize("fault", [LOSE_REQUEST, LOSE_RESPONSE])
@pytest.mark.parametrize("fails", [False, True])
def test_a_retry_with_a_key_that_the_service_replays_does_not_wait_for_the_visibility_delay(monkeypatch, fault, fails):
    monkeypatch.setattr(stripe.HTTPClient, "_sleep_time_seconds", lambda *_, **__: 0)
    with payment_rig(REPLAYING, probe=probe(by_key=True), idempotency="neither", settles_in="90s") as rig:
        client = stripe.StripeClient("sk_test_a", base_addresses={"api": rig.service.url}, max_network_retries=1)
        rig.service.write_faults.append(fault)
        with rig.sandbox.failing_workflow() if fails else workflow("test"):
            began_ms = rig.sandbox.now_ms
            client.v1.charges.create({"amount": 5})
            assert rig.sandbox.now_ms - began_ms < 45_000
        rig.sandbox.advance("10m")
        assert (len(rig.service.payments), rig.service.held, rig.incidents()) == (1, 0 if fails else 1, [])
        assert rig.sandbox.phase() == ("COMPENSATED" if fails else "SUCCEEDED")


@pytest.mark.parametrize("options", [{"idempotency_key": KEYS[1]}, {"headers": {"Idempotency-Key": KEYS[1]}}])
def test_a_stored_uuid_that_is_passed_to_an_sdk_is_the_callers_key(sdk, options):
    sdk.service.pay(KEYS[1])
    with sdk.sandbox.failing_workflow():
        sdk.client.v1.charges.create({"amount": 5}, options)
    assert (sdk.service.held, sdk.incidents()) == (1, [])


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("retried_by", ["client", "program", "nothing"])
def test_an_operator_decides_if_the_first_response_to_a_callers_key_was_lost(rig, key, retried_by):
    rig.service.pay(key)
    rig.service.write_faults.append(LOSE_RESPONSE)
    with rig.sandbox.failing_workflow():
        if retried_by != "client":
            with pytest.raises(requests.ConnectionError):
                rig.pay(key)
        if retried_by != "nothing":
            rig.pay(key, retries=1)
    assert (rig.incidents(), rig.service.held) == (["undo_withheld"], 1)


def test_a_probe_does_not_pass_off_a_refunded_payment_as_paid(sdk):
    sdk.service.refund(sdk.service.pay("cart-1")[1]["id"])
    sdk.service.write_faults.append(LOSE_RESPONSE)
    with sdk.sandbox.failing_workflow(), pytest.raises(stripe.APIConnectionError) as raised:
        sdk.client.v1.charges.create({"amount": 5}, {"idempotency_key": "cart-1"})
    assert "has since been undone" in str(raised.value.__cause__)
    assert len(sdk.service.refunds) == 1


def test_a_retried_activity_is_not_told_that_a_refunded_payment_is_paid(sdk):
    def attempt():
        return Activities({}).run(Activity("test", "1", "pay", {}, sdk.pay), lambda _: sdk.pay("cart-1"))

    sdk.service.refund(sdk.service.pay("cart-1")[1]["id"])
    sdk.service.write_faults.append(LOSE_RESPONSE)
    with pytest.raises(requests.ConnectionError):
        attempt()
    with pytest.raises(Rejected, match="has since been undone"):
        attempt()


@pytest.mark.parametrize("existed_when", ["body.note == 'old'", {"status": 201, "if": "body.note == 'old'"}])
def test_existed_when_separates_a_found_object_from_a_created_one(existed_when):
    with payment_rig({"existed_when": existed_when, "succeeded_when": "body.id"}) as rig:
        with rig.sandbox.failing_workflow():
            rig.pay(body=b"old")
            created = rig.pay(body=b"new")
        assert (rig.service.refunds, rig.incidents()) == ([created["id"]], [])


def test_a_conflict_that_means_existed_needs_no_operator_unless_the_client_retried():
    with payment_rig({"existed_when": 409}) as rig:
        for id, faults, incidents in (("once", [409], []), ("retried", [LOSE_RESPONSE, 409], ["arguments_missing"])):
            rig.service.write_faults += faults
            with rig.sandbox.failing_workflow(id), pytest.raises(requests.HTTPError):
                rig.pay(str(uuid.uuid4()), retries=1)
            assert rig.incidents(id) == incidents


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"replay_header": "Idempotent-Replayed"}, "set `key_header` too"),
        ({**KEYED, "replay_header": "not a header"}, "replay_header: 'not a header' is not a header"),
        ({**KEYED, "on_replay": REPLAYING["on_replay"]}, "needs `replay_header`"),
        ({**REPLAYING, "on_replay": {"url": "{base}/a"}}, "and `undone_when`"),
        ({**REPLAYING, "on_replay": {"url": "https://a.test/a", "undone_when": 404}}, "must begin with"),
        ({**REPLAYING, "on_replay": {"url": "{base}/{key}", "undone_when": 404}}, "Name the object by its id"),
        ({**REPLAYING, "on_replay": {"url": "{base}/{captured.id}", "undone_when": 404}}, "can read only"),
        ({"existed_when": 500}, "cannot prove this outcome"),
        ({"existed_when": "input.body.id"}, "does not read `body`"),
        ({"existed_when": 200, "succeeded_when": 200}, "nothing would ever be undone"),
    ],
)
def test_wrong_use_is_refused_with_file_and_line(tmp_path, options, remedy):
    path = tmp_path / "payments.yaml"
    path.write_text(yaml.safe_dump(payment_contracts(options)))
    with pytest.raises(ContractError, match=r"payments\.yaml:\d+") as raised:
        intercept([path])
    assert remedy in str(raised.value)


def test_a_key_that_is_reused_for_another_request_is_undone_once():
    undo = {"http": {"method": "DELETE", "url": "{base}/v1/charges/{output.id}", "query": {"of": "{input.body.sum}"}}}
    with payment_rig(KEYED, undo={**undo, "credentials": "payments"}) as rig:
        with rig.sandbox.failing_workflow():
            rig.pay("cart-1", body=b'{"sum": 5}')
            rig.pay("cart-1", body=b'{"sum": 6}')
        assert (rig.incidents(), rig.service.refunds) == ([], ["ch_1001"])


def test_an_operator_decides_on_an_equal_response_that_names_no_new_object():
    responses = KeyedResponses()
    origins = [responses.note("cart-1", step, {"body": {"account": 7}}, {"account_id": 7}) for step in "ab"]
    assert origins == [Origin.OWN, Origin.UNCLEAR]


def test_a_natural_undo_is_not_run_on_a_guess_if_the_effect_may_have_existed():
    undo = {"http": {"method": "DELETE", "url": "{base}/v1/charges/ch_1001"}, "credentials": "payments"}
    with payment_rig({"existed_when": 200}, undo={**undo, "idempotency": "natural", "commutes": True}) as rig:
        rig.service.pay("another caller's key")
        rig.service.write_faults.append(LOSE_REQUEST)
        with rig.sandbox.failing_workflow(), pytest.raises(requests.ConnectionError):
            rig.pay()
        assert (rig.incidents(), rig.service.held) == (["undo_withheld"], 1)


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize(("retry_after", "is_sent"), [("0.01", True), ("3600", False)])
def test_a_capture_waits_for_a_rate_limit_that_ends_soon(retry_after, is_sent, asynchronous):
    with payment_rig({"capture": {"url": "{base}/v1/charges/ch_1001"}}) as rig, workflow("test"):
        rig.service.pay("another caller's key")
        rig.service.read_faults += [(429, {"Retry-After": retry_after}), (403, {"Retry-After": retry_after})]
        refusal = pytest.raises((requests.HTTPError, httpx.HTTPStatusError), match="429")
        with contextlib.nullcontext() if is_sent else refusal:
            rig.pay(asynchronous=asynchronous)
        assert rig.service.held == 1 + is_sent
