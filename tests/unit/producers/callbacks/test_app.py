"""The callback endpoint: a webhook resolves a call or an undo once, and only the attempt that it names."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import MutableMapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr, ValidationError
from tests.support.callback_requests import (
    CALL,
    NEW_SIGNING,
    NEW_TOKEN_SECRET,
    NOW_MS,
    SETTINGS,
    SIGNING,
    TOKEN_SECRET,
    UNDO,
    Post,
    callback_body,
)
from tests.support.partition_ledger import Ledger, contract_of

from amends.common.config.loader import load_settings
from amends.producers.callbacks.app import CallbackDoor, read_own
from amends.producers.callbacks.events import AnswerUnfit
from amends.producers.callbacks.settings import CallbackSettings
from amends.producers.model.effects import Acknowledged, Uncertain, Unwritten, Write
from amends.producers.model.ledger import History, HistoryGone
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import ACCEPTED, Failure, Resolution, StepStatus, UndoEvent, UndoStatus, WorkflowStatus
from amends.schemas.serialization.codec import decode
from amends.tools import Absent, ContractError, NotUndone, Present, Undone
from amends.tools.errors import LedgerUnavailable
from amends.tools.runner import RunningStep
from amends.tools.signing import standard_webhooks
from amends.tools.signing.callback_tokens import (
    BASE_URL_VARIABLE,
    SECRETS_VARIABLE,
    CallbackToken,
    UnknownToken,
    read_token,
    token_secrets,
    write_token,
)

TAKEN = Failure(ACCEPTED, "202")


@dataclass
class AppliedLedger:
    """A ledger whose events the real processor takes."""

    processor: Ledger = field(default_factory=Ledger)
    write: Write | None = None  # in place of an acknowledgement
    unreadable: bool = False
    is_cut: bool = False
    written: list[Resolution | UndoEvent] = field(default_factory=list)

    async def write_async(self, event: Resolution | UndoEvent, /) -> Write:
        if self.write is not None:
            return self.write
        self.written.append(event)
        return Acknowledged(self.processor.append(event))

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History:
        if self.unreadable:
            raise LedgerUnavailable("no broker")
        if self.is_cut:
            raise HistoryGone("by retention")
        found = self.processor.entries[from_offset : to_offset + 1]
        return tuple((e.offset, decode(e.value or b"")) for e in found)  # type: ignore[misc]

    def close(self) -> None: ...


def contract(*, undo: Idempotency = Idempotency.NEITHER) -> Contract:
    made = contract_of("t", undo=undo)
    assert made.undo is not None
    return dataclasses.replace(made, undo=dataclasses.replace(made.undo, arguments={"charge": "output.id"}))


def taken_call(*, finishing: bool = True) -> AppliedLedger:
    """A workflow that waits for its one call, which the remote took: STARTED stands at 1."""
    ledger = AppliedLedger()
    ledger.processor.start()
    ledger.processor.started("t", contract(), undo_arguments=None)
    ledger.processor.ended("t", StepStatus.UNKNOWN, error=TAKEN)
    ledger.processor.report(WorkflowStatus.SUCCEEDED if finishing else WorkflowStatus.FAILED)
    return ledger


def taken_undo() -> AppliedLedger:
    ledger = AppliedLedger()
    ledger.processor.start()
    ledger.processor.did("t", contract())
    ledger.processor.report(WorkflowStatus.FAILED)
    ledger.processor.undo("t", UndoStatus.STARTED, owner="delivery")
    ledger.processor.append(UndoEvent("w", "t", 0, 0, UndoStatus.UNKNOWN, "delivery", error=TAKEN))
    return ledger


def door(ledger: AppliedLedger) -> CallbackDoor:
    return CallbackDoor(ledger, SETTINGS, now_ms=lambda: NOW_MS)


# --- signatures -----------------------------------------------------------------------------------------------------


def test_the_test_vector_of_the_reference_implementation_is_signed_as_it_is_there() -> None:
    message_id, body = "msg_p5jXN8AQM9LWM0D4loKWxJek", b'{"test": 2432232314}'
    wanted = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    assert standard_webhooks.sign(message_id, 1614265330, body, SIGNING) == wanted
    headers = {"webhook-id": message_id, "webhook-timestamp": "1614265330", "webhook-signature": f"v1,AAAA {wanted}"}
    assert standard_webhooks.verify(headers, body, [NEW_SIGNING, SIGNING], 1614265330_000) == message_id


@pytest.mark.parametrize(
    "changed",
    [
        {"timestamp_s": NOW_MS // 1000 - 301},
        {"timestamp_s": NOW_MS // 1000 + 301},
        {"signature": ""},
        {"signature": "v1,bm8="},
        {"signature": "v1," + "ü" * 10},
        {"message_id": ""},
        {"message_id": "m" * 300},
        {"secret": "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"},
    ],
)
async def test_a_request_without_a_fresh_valid_signature_is_rejected(changed: dict[str, Any]) -> None:
    ledger = taken_call()
    assert await Post(callback_body(outcome="absent"), **changed).to(door(ledger)) == 401
    assert ledger.written == []


async def test_an_old_secret_and_a_new_one_are_both_taken_while_they_are_rotated() -> None:
    for token_secret in (TOKEN_SECRET, NEW_TOKEN_SECRET):
        for secret in (SIGNING, NEW_SIGNING):
            post = Post(callback_body(outcome="absent"), token=write_token(CALL, token_secret), secret=secret)
            assert await post.to(door(taken_call())) == 204


@pytest.mark.parametrize("wrong", [{"signing_secrets": ("whsec_?",)}, {"signing_secrets": ("whsec_c2hvcnQ=",)}])
def test_an_invalid_secret_is_rejected_at_the_start_and_not_shown(wrong: dict[str, Any]) -> None:
    with pytest.raises(ValidationError) as refused:
        CallbackSettings(**wrong)
    assert "c2hvcnQ=" not in str(refused.value)
    with pytest.raises(ValidationError):
        CallbackSettings(token_secrets=(SecretStr("short"),))


# --- tokens ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("token", [CALL, UNDO, CallbackToken("wörk/flow?", 3, "s", "a,b")])
def test_a_token_names_what_it_was_made_for_and_fits_into_a_path(token: CallbackToken) -> None:
    text = write_token(token, TOKEN_SECRET)
    assert read_token(text, [NEW_TOKEN_SECRET, TOKEN_SECRET]) == token
    assert set(text) <= set("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_.")


@pytest.mark.parametrize(
    "text", ["", ".", "abc", "abc.def", write_token(CALL, "some other secret"), "ü.ü", "x" * 9_000]
)
async def test_a_token_that_is_not_ours_is_not_found(text: str) -> None:
    with pytest.raises(UnknownToken):
        read_token(text, [TOKEN_SECRET])
    assert await Post(callback_body(outcome="absent"), token=text).to(door(taken_call())) == 404


def test_a_changed_token_is_not_ours() -> None:
    text = write_token(CALL, TOKEN_SECRET)
    body, _, signature = text.partition(".")
    other = write_token(dataclasses.replace(CALL, attempt="p2"), TOKEN_SECRET).partition(".")[0]
    with pytest.raises(UnknownToken):
        read_token(f"{other}.{signature}", [TOKEN_SECRET])
    assert body != other


def test_the_step_under_way_gives_its_token_and_its_url(monkeypatch: pytest.MonkeyPatch) -> None:
    step = RunningStep("w", "t", "p1", "key", "t", workflow_offset=0, started_offset=1)
    monkeypatch.delenv(SECRETS_VARIABLE, raising=False)
    monkeypatch.delenv(BASE_URL_VARIABLE, raising=False)
    with pytest.raises(ContractError, match=SECRETS_VARIABLE):
        step.callback_token()
    monkeypatch.setenv(SECRETS_VARIABLE, f"{NEW_TOKEN_SECRET},{TOKEN_SECRET}")
    assert read_token(step.callback_token(), [NEW_TOKEN_SECRET]) == CALL
    with pytest.raises(ContractError, match=BASE_URL_VARIABLE):
        step.callback_url()
    monkeypatch.setenv(BASE_URL_VARIABLE, "https://amends.example.com/")
    assert step.callback_url() == f"https://amends.example.com/callbacks/{step.callback_token()}"
    undo = RunningStep("w", "t", "0", "key", "t", 0, 1, generation=0, owner="delivery")
    assert read_token(undo.callback_token(), [NEW_TOKEN_SECRET]) == UNDO
    with pytest.raises(ContractError, match="probe"):
        dataclasses.replace(step, attempt="").callback_token()


# --- what is settled ------------------------------------------------------------------------------------------------


async def test_a_present_callback_resolves_an_accepted_call_with_its_output() -> None:
    ledger = taken_call()
    body = callback_body(outcome="present", output={"id": "ch_1"}, external_resource_ids={"charge": "ch_1"})
    assert await Post(body).to(door(ledger)) == 204
    assert ledger.processor.phase == "SUCCEEDED"
    assert ledger.processor.step("t").undo_arguments == b'{"charge":"ch_1"}'
    (event,) = ledger.written
    assert isinstance(event, Resolution)
    assert (event.by, event.attempts, event.workflow_offset) == ("callback msg_1", ("p1",), 0)


async def test_a_call_that_completes_after_its_workflow_failed_is_undone() -> None:
    ledger = taken_call(finishing=False)
    await Post(callback_body(outcome="present", output={"id": "ch_1"})).to(door(ledger))
    ledger.processor.wait(2_000)
    assert ledger.processor.commanded()[0] == [("t", 0, 0)]


async def test_a_call_that_the_service_declines_is_absent() -> None:
    ledger = taken_call(finishing=False)
    assert await Post(callback_body(outcome="absent", evidence="declined")).to(door(ledger)) == 204
    assert ledger.processor.phase == "COMPENSATED"


async def test_a_callback_that_comes_before_the_call_has_ended_counts_once_it_has() -> None:
    ledger = AppliedLedger()
    ledger.processor.start()
    ledger.processor.started("t", contract(), undo_arguments=None)
    ledger.processor.report(WorkflowStatus.FAILED)
    await Post(callback_body(outcome="absent")).to(door(ledger))
    assert ledger.processor.phase == "TURNED"  # it is still under way
    ledger.processor.ended("t", StepStatus.UNKNOWN, error=TAKEN)
    assert ledger.processor.phase == "COMPENSATED"


async def test_an_absent_that_contradicts_a_success_is_an_incident() -> None:
    ledger = taken_call()
    ledger.processor.ended("t", StepStatus.SUCCEEDED, output_payload=b'{"id":"ch_1"}')
    assert await Post(callback_body(outcome="absent")).to(door(ledger)) == 204
    assert ledger.processor.incidents()["contradiction"] == "OPEN"


@pytest.mark.failure_case("C23")
async def test_an_undo_that_the_service_completes_later_is_undone() -> None:
    ledger = taken_undo()
    post = Post(callback_body(outcome="undone", evidence="refund re_1"), token=write_token(UNDO, TOKEN_SECRET))
    assert await post.to(door(ledger)) == 204
    assert ledger.processor.phase == "COMPENSATED"


async def test_an_undo_that_the_service_declines_is_retried() -> None:
    ledger = taken_undo()
    ledger.processor.wait(2_000)
    post = Post(callback_body(outcome="not_undone", reason="declined"), token=write_token(UNDO, TOKEN_SECRET))
    assert await post.to(door(ledger)) == 204
    ledger.processor.wait(2_000)
    assert ledger.processor.commanded()[-1] == [("t", 0, 1)]


async def test_an_undos_callback_does_not_close_a_later_effect() -> None:
    ledger = taken_undo()
    post = Post(callback_body(outcome="undone"), token=write_token(UNDO, TOKEN_SECRET))
    await post.to(door(ledger))
    ledger.processor.append(  # another send of the call, which landed after its undo
        dataclasses.replace(decode(ledger.processor.entries[1].value or b""), attempt="p2")  # type: ignore[arg-type]
    )
    ledger.processor.ended("t", StepStatus.SUCCEEDED, attempt="p2")
    assert ledger.processor.phase == "TURNED"
    assert await dataclasses.replace(post, message_id="msg_2").to(door(ledger)) == 204
    assert ledger.processor.phase == "TURNED"


@pytest.mark.parametrize("token", [CALL, UNDO], ids=["call", "undo"])
async def test_a_repeated_callback_settles_once_even_through_two_endpoints(token: CallbackToken) -> None:
    ledger = taken_call() if token is CALL else taken_undo()
    body = callback_body(outcome="present", output={"id": "ch_1"}) if token is CALL else callback_body(outcome="undone")
    first, post = door(ledger), Post(body, token=write_token(token, TOKEN_SECRET))
    for _ in range(3):
        assert await post.to(first) == 204
    assert len(ledger.written) == 1
    before = ledger.processor.step("t"), ledger.processor.phase
    assert await post.to(door(ledger)) == 204
    after = ledger.processor.step("t"), ledger.processor.phase
    assert dataclasses.replace(after[0], outcome_offset=0) == dataclasses.replace(before[0], outcome_offset=0)
    assert after[1] == before[1]


# --- what is refused, and what is tried again -----------------------------------------------------------------------


@pytest.mark.parametrize("write", [Unwritten("no broker"), Uncertain("no answer")])
async def test_an_unacknowledged_write_makes_the_service_retry(write: Write) -> None:
    ledger = taken_call()
    app = door(ledger)
    ledger.write = write
    assert await Post(callback_body(outcome="absent")).to(app) == 503
    ledger.write = None
    assert await Post(callback_body(outcome="absent")).to(app) == 204
    assert len(ledger.written) == 1


async def test_an_unreadable_ledger_makes_the_service_retry() -> None:
    ledger = taken_call()
    ledger.unreadable = True
    assert await Post(callback_body(outcome="present", output={"id": "ch_1"})).to(door(ledger)) == 503
    assert ledger.written == []


@pytest.mark.parametrize(
    ("post", "status"),
    [
        (Post(b"x" * 3_000), 413),
        (Post(callback_body(outcome="absent"), method="GET"), 405),
        (Post(callback_body(outcome="absent"), path="/"), 404),
        (Post(b"no json"), 400),
        (Post(b"[]"), 400),
        (Post(b""), 400),
        (Post(callback_body(outcome="maybe")), 400),
        (Post(callback_body(outcome="present", external_resource_ids=[1])), 400),
        (Post(callback_body(outcome="undone")), 400),
        (Post(callback_body(outcome="absent"), token=write_token(UNDO, TOKEN_SECRET)), 400),
    ],
)
async def test_an_invalid_callback_is_rejected_with_the_cause(post: Post, status: int) -> None:
    ledger = taken_call()
    assert await post.to(door(ledger)) == status
    assert ledger.written == []


async def test_a_webhook_that_names_its_token_can_not_be_played_again_under_another() -> None:
    ledger = taken_call()
    assert (
        await Post(callback_body(outcome="absent", amends_token=write_token(UNDO, TOKEN_SECRET))).to(door(ledger))
        == 401
    )
    assert ledger.written == []
    assert (
        await Post(callback_body(outcome="absent", amends_token=write_token(CALL, TOKEN_SECRET))).to(door(ledger))
        == 204
    )


async def test_a_custom_reader_converts_a_services_webhooks_to_outcomes() -> None:
    def read(token: CallbackToken, body: bytes) -> Present | Absent:
        event = json.loads(body)
        return Present(event["data"]) if event["type"] == "charge.succeeded" else Absent(event["type"])

    ledger = taken_call()
    app = CallbackDoor(ledger, SETTINGS, read, lambda: NOW_MS)
    assert await Post(callback_body(type="charge.succeeded", data={"id": "ch_7"})).to(app) == 204
    assert ledger.processor.step("t").undo_arguments == b'{"charge":"ch_7"}'


async def test_calling_settle_directly_works_like_a_webhook() -> None:
    ledger = taken_undo()
    app = door(ledger)
    await app.settle(write_token(UNDO, TOKEN_SECRET), Undone("seen in the remote's export"), "import 7")
    assert ledger.processor.phase == "COMPENSATED"
    with pytest.raises(AnswerUnfit):
        await app.settle(write_token(UNDO, TOKEN_SECRET), Present())
    with pytest.raises(AnswerUnfit):
        await app.settle(write_token(CALL, TOKEN_SECRET), NotUndone("no"))
    with pytest.raises(UnknownToken):
        await app.settle("nothing", Absent())
    ledger.write = Unwritten("no broker")
    with pytest.raises(LedgerUnavailable):
        await app.settle(write_token(CALL, TOKEN_SECRET), Absent())


async def test_the_endpoint_opens_and_closes_with_its_server() -> None:
    incoming = ["lifespan.startup", "lifespan.shutdown"]
    sent: list[str] = []

    async def receive() -> MutableMapping[str, Any]:
        return {"type": incoming.pop(0)}

    async def send(message: MutableMapping[str, Any]) -> None:
        sent.append(message["type"])

    await door(taken_call())({"type": "lifespan"}, receive, send)
    assert sent == ["lifespan.startup.complete", "lifespan.shutdown.complete"]


def test_the_built_in_format_can_express_each_outcome() -> None:
    assert read_own(UNDO, callback_body(outcome="not_undone", reason="no", retryable=False)) == NotUndone(
        "no", retryable=False
    )
    assert read_own(CALL, callback_body(outcome="present", output=1, evidence="e")) == Present(1, {}, "e")


@pytest.mark.parametrize(("given", "kept"), [(None, [{}]), (7, [{"charge": "7"}]), ({"id": 7}, []), (False, [])])
async def test_an_invalid_id_is_not_converted_to_one(given: object, kept: list[dict[str, str]]) -> None:
    ledger = taken_call()
    status = await Post(callback_body(outcome="present", external_resource_ids={"charge": given})).to(door(ledger))
    assert status == (204 if kept else 400)
    assert [event.external_resource_ids for event in ledger.written if isinstance(event, Resolution)] == kept


async def test_a_present_callback_is_accepted_although_the_calls_intent_has_expired() -> None:
    ledger = dataclasses.replace(taken_call(), is_cut=True)
    assert (await Post(callback_body(outcome="present")).to(door(ledger)), len(ledger.written)) == (204, 1)


async def test_a_body_of_any_depth_and_an_id_in_any_script_have_their_answers() -> None:
    assert await Post(b"[" * 2_000).to(door(taken_call())) == 400
    assert await Post(callback_body(outcome="absent"), message_id="grüße").to(door(taken_call())) == 204


@pytest.mark.parametrize("text", [f"{NEW_TOKEN_SECRET}, {TOKEN_SECRET}", json.dumps([NEW_TOKEN_SECRET, TOKEN_SECRET])])
@pytest.mark.parametrize("is_in_file", [False, True])
def test_the_token_signer_reads_the_same_secrets_as_the_endpoint(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, text: str, is_in_file: bool
) -> None:
    file = tmp_path / "secrets"
    file.write_text(text + "\n")
    monkeypatch.setenv(*((f"{SECRETS_VARIABLE}_FILE", str(file)) if is_in_file else (SECRETS_VARIABLE, text)))
    at_the_door = load_settings(CallbackSettings, "callbacks").token_secrets
    assert token_secrets() == tuple(each.get_secret_value() for each in at_the_door) == (NEW_TOKEN_SECRET, TOKEN_SECRET)
