"""The repr of an object without a recorded form may show a secret, and never reaches the ledger."""

from hashlib import sha256

import pytest
import stripe

from amends.producers import workflow
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import Opaque, decode_payload, encode_bounded, encode_payload
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools import Present, compensable, irreversible


class Client:
    def __repr__(self):
        return "Client(token='hunter2')"


def intent():
    return stripe.PaymentIntent.construct_from({"id": "pi_1", "client_secret": "pi_1_secret_hunter2"}, "key")


def test_a_returned_payment_is_refunded_without_recording_its_client_secret(pipeline):
    refunded = []

    @compensable("shop.charge")
    def charge(client):
        return intent()

    @charge.undo(arguments={"payment": "output.id"}, idempotency="natural", commutes=True)
    def refund(payment: str):
        refunded.append(payment)

    with pipeline.failing(charge):
        assert "hunter2" in repr(charge(Client()))
    pipeline.work(10)
    assert refunded == ["pi_1"]
    assert "hunter2" not in repr(pipeline.all_events())


def circle():
    value = ["x", Client()]
    value.append(value)
    return value


@pytest.mark.parametrize("make", [intent, Client, circle, lambda: {Client(): 1}, lambda: {"a": [{Client()}]}])
def test_no_encoding_holds_a_repr(make):
    assert b"hunter2" not in encode_payload(make())
    assert b"hunter2" not in encode_bounded([make(), "x" * 5_000], 4_000).data
    assert b"hunter2" not in Present(output=make()).recorded_output({})


def test_the_type_is_recorded():
    assert decode_payload(encode_payload(Client())).type == f"{__name__}.Client"


def test_a_call_keeps_the_digest_that_earlier_releases_gave_it_and_is_not_repeated(pipeline):
    sent = []

    @irreversible("shop.send")
    def send(client) -> None:
        sent.append(client)

    for _ in range(2):
        with workflow("w", on_existing="resume") as wf:
            send(Client())
            wf.leave_open("1h")
    assert len(sent) == 1
    text = repr(Client())
    former = Opaque(f"{__name__}.Client", text, sha256(text.encode()).hexdigest())
    started = next(event for event in pipeline.all_events() if isinstance(event, StepEvent))
    assert started.call_digest == call_digest(canonical_call("shop.send", {"client": former}))
