"""Refunds at a service that, like Stripe, saves its first answer to an idempotency key and replays it."""

import pytest
import stripe
from tests.support.remote_services import http_remote, reply

from amends.compensators.declarative.connections import Connection
from amends.console.decisions.incidents import IncidentDecision, build_resolutions
from amends.producers import default_runtime, recorder
from amends.schemas.facts import Decision
from amends.tools import KEY, Accepted, NotUndone, StillThere, Undone, compensable, current_step
from amends.tools.errors import ContractError
from amends.tools.overrides.from_data import contract_from
from amends.tools.overrides.precedence import ContractSources
from amends.tools.registry import HandlerRegistry

UNDO = {
    "http": {"method": "POST", "url": "{base}/refunds", "headers": {"Idempotency-Key": "{key}"}},
    "credentials": "bank",
}
VERIFY = {"http": {"method": "GET", "url": "{base}/{key}"}, "undone_when": 200, "still_there_when": 404}


class Bank:
    """Answers the first key with `first_status`, and refunds under every other."""

    def __init__(self):
        self.first_status, self.first_refunds, self.lookups_work = 500, False, True
        self.saved, self.refunds, self.url = {}, [], ""

    def answer(self, seen):
        if seen.method == "GET":
            is_down = bool(self.saved) and not self.lookups_work  # from the first refund on
            return reply(503 if is_down else 200 if seen.path[1:] in self.refunds else 404)
        key = seen.headers["idempotency-key"]
        if key not in self.saved:
            if self.saved or self.first_refunds:
                self.refunds.append(key)
            error = {"error": {"type": "api_error", "message": "sorry"}}
            self.saved[key] = reply(200, {"id": "re_1"}) if self.saved else reply(self.first_status, error)
            return self.saved[key]
        return self.saved[key].replace(b"\r\n", b"\r\nIdempotent-Replayed: true\r\n", 1)


@pytest.fixture
def bank(pipeline):
    bank = Bank()
    with http_remote() as remote:
        remote.answer, bank.url = bank.answer, remote.url
        pipeline.connections["bank"] = Connection(url=remote.url)
        yield bank


def roll_back(pipeline, **handlers):
    described = {"effect": "compensable", "undo": UNDO, **handlers}
    default_runtime().sources = ContractSources({"tools": {"shop.charge": described}})
    with pipeline.failing(), recorder.step("shop.charge", {}) as step:
        step.succeed({})
    pipeline.work(330)


def test_a_refused_key_is_replaced(pipeline, bank):
    bank.first_status = 402
    roll_back(pipeline, undo={**UNDO, "key_refused_when": 402})
    assert (pipeline.end(), len(bank.refunds)) == (["COMPENSATED"], 1)


@pytest.mark.parametrize(("status", "options"), [(500, {}), (503, {"key_refused_when": 503})])
def test_a_saved_server_error_gets_a_new_key_once_verify_finds_no_refund(pipeline, bank, status, options):
    bank.first_status = status
    roll_back(pipeline, undo={**UNDO, **options}, verify=VERIFY)
    assert (pipeline.end(), len(bank.refunds)) == (["COMPENSATED"], 1)


@pytest.mark.parametrize("handlers", [{}, {"verify": VERIFY}, {"undo": {**UNDO, "key_refused_when": 500}}])
@pytest.mark.parametrize("lookups_work", [True, False])
def test_a_refund_hidden_by_a_server_error_is_not_paid_twice(pipeline, bank, handlers, lookups_work):
    bank.first_refunds, bank.lookups_work = True, lookups_work
    roll_back(pipeline, **handlers)
    pipeline.retry_all()
    pipeline.work(120)
    assert len(bank.refunds) == 1


def test_a_refund_that_appears_while_the_repeated_request_settles_is_not_paid_twice(pipeline, bank):
    pipeline.later(8, lambda: bank.refunds.extend(bank.saved))
    roll_back(pipeline, verify=VERIFY)
    assert (pipeline.end(), len(bank.refunds)) == (["COMPENSATED"], 1)


def test_an_operator_who_confirms_no_effect_gets_a_new_key(pipeline, bank):
    roll_back(pipeline)
    assert bank.refunds == []
    (incident,) = (each for each in pipeline.incidents.values() if each.kind == "undo_failed")
    incident_decision = IncidentDecision(Decision.RETRY, "ann", "looked", no_effect=True)
    for event in build_resolutions(incident, incident_decision, phase=None, entries=(), unread=(), now_ms=0):
        pipeline.add(event)
    pipeline.work(10)
    assert (pipeline.end(), len(bank.refunds)) == (["COMPENSATED"], 1)


def test_a_server_error_from_the_stripe_library_gets_a_new_key_after_verify(pipeline, bank, monkeypatch):
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    client = stripe.StripeClient("sk_test_1", base_addresses={"api": bank.url}, max_network_retries=0)

    @compensable("shop.charge")
    def charge() -> None: ...

    @charge.undo()
    def refund(key: str = KEY) -> None:
        client.v1.refunds.create({"charge": "ch_1"}, {"idempotency_key": key})

    @charge.verify
    def check():
        return Undone() if bank.refunds else StillThere()

    with pipeline.failing(charge):
        charge()
    pipeline.work(120)
    assert (pipeline.end(), len(bank.refunds)) == (["COMPENSATED"], 1)


def test_a_callback_that_reports_a_failed_refund_gets_a_new_key(pipeline, caplog):
    tokens = {}

    @compensable("shop.charge")
    def charge() -> None: ...

    @charge.undo()
    def refund(key: str = KEY) -> Accepted:
        tokens.setdefault(key, current_step().callback_token())
        return Accepted()

    with pipeline.failing(charge):
        charge()
    pipeline.work(20)
    pipeline.call_back(*tokens.values(), NotUndone("bounced", key_refused=True))
    pipeline.work(20)
    _, second = tokens.values()
    pipeline.call_back(second, Undone())
    assert pipeline.end() == ["COMPENSATED"]
    assert "no verify" not in caplog.text


def test_an_accepted_undo_that_nothing_confirms_is_warned_about(caplog):
    @compensable("shop.charge")
    def charge() -> None: ...

    @charge.undo()
    def refund(key: str = KEY) -> Accepted:
        return Accepted()

    tools = HandlerRegistry()
    tools.add(charge)
    assert any("accepted for later" in problem for problem in tools.problems())
    described = {"effect": "compensable", "undo": {**UNDO, "accepted_when": 202}}
    contract_from("bank.unverified", described)
    contract_from("bank.verified", {**described, "verify": VERIFY})
    assert [message.split()[3] for message in caplog.messages] == ["shop.charge", "bank.unverified"]


def test_key_refused_when_needs_a_key():
    undo = {**UNDO, "http": {"method": "POST", "url": "{base}/refunds"}, "key_refused_when": 402}
    with pytest.raises(ContractError, match="does not send"):
        contract_from("shop.charge", {"effect": "compensable", "undo": undo})
