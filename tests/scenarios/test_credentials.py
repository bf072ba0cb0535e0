"""Arguments and results that are named like credentials stay out of the ledger, and no call suffers for it."""

import hashlib
import json
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import pytest
from pydantic import BaseModel, Field, RootModel

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import once, recorder, workflow
from amends.producers.execution import tool_runner
from amends.schemas.facts import StepEvent
from amends.schemas.rules.data_flow import call_digest, canonical_call, id_digest
from amends.testing import Sandbox
from amends.tools import (
    KEY,
    Absent,
    Present,
    Recorded,
    Step,
    StillThere,
    Undone,
    compensable,
    irreversible,
    read_only,
    reversible,
)
from amends.tools.errors import AlreadyEnded, Rejected

PASSWORD = "correct-horse-battery"
CARD = "4242424242424242"
API_KEY = "key-of-ada-0001"


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


def ledger(sandbox):
    return repr(sandbox.events()) + repr(sandbox.incidents())


class Users:
    """A service that answers a key with its first answer."""

    def __init__(self, *, has_key=True, **options):
        self.live = {}
        self.answers = {}
        self.deleted = []
        self.fails_repeats = False

        def keyed(name: str, password: str, *, key: str = KEY) -> dict:
            if self.fails_repeats and key in self.answers:
                raise ConnectionError
            if key not in self.answers:
                id = f"user_{len(self.answers):06}"
                self.live[id] = password
                self.answers[key] = {"id": id, "api_key": API_KEY}
            return dict(self.answers[key])

        def keyless(name: str, password: str) -> dict:
            return keyed(name, password, key=str(len(self.answers)))

        self.sign_up = compensable("users.sign_up", **options)(keyed if has_key else keyless)

        @self.sign_up.undo(arguments={"id": "output.id"})
        def delete(id: str) -> None:
            self.deleted.append(self.live.pop(id))

    def has_one(self):
        return list(self.live.values()) == [PASSWORD] and not self.deleted


@contextmanager
def first_run(kind):
    """A job's try that fails, or a run that pauses."""
    with suppress(ConnectionError), workflow("w", **({"retry_within": "30m"} if kind == "job" else {})) as run:
        yield
        if kind == "job":
            raise ConnectionError
        run.pause("waiting")


def second_run(kind):
    return workflow("w", **({"retry_within": "30m"} if kind == "job" else {"on_existing": "resume_only"}))


both_kinds = pytest.mark.parametrize("kind", ["job", "resume"])


# --- arguments ------------------------------------------------------------------------------------------------------


def test_no_event_or_incident_holds_a_credential_or_its_fast_digest(sandbox):
    arguments = {"card": {"number": CARD, "cvv": 737}, "logins": [{"Password": PASSWORD}], "token": API_KEY}

    @irreversible("cards.pay")
    def pay(card: dict, logins: list, token: str) -> None:
        assert {"card": card, "logins": logins, "token": token} == arguments
        raise TimeoutError(f"no answer for {arguments}")

    with suppress(TimeoutError), workflow("w", retry_within="1m"):
        pay(**arguments)
    sandbox.advance("10m")

    fast = [id_digest(CARD), id_digest(f'"{CARD}"'), id_digest(PASSWORD), id_digest('"737"')]
    fast.append(call_digest(canonical_call("cards.pay", arguments)))
    assert "no answer for" in repr(sandbox.incidents())
    assert [each for each in (CARD, PASSWORD, API_KEY, ":737", " 737", *fast) if each in ledger(sandbox)] == []


def test_the_error_of_a_read_only_tool_and_the_steps_of_the_recorder_hold_none(sandbox):
    @read_only("users.check")
    def check(password: str) -> None:
        raise ValueError(f"{password} is wrong")

    with suppress(ValueError), workflow("w"):
        with recorder.step("cards.save", {"card_number": CARD}) as step:
            step.succeed({"access_token": API_KEY})
        check(PASSWORD)

    assert "(secret) is wrong" in ledger(sandbox)
    assert [each for each in (CARD, PASSWORD, API_KEY) if each in ledger(sandbox)] == []


def test_ordinary_values_stay_readable(sandbox):
    @irreversible("coins.send")
    def send(token: str, account_number: str, page_token: str, secret: bool) -> None: ...

    with workflow("w"):
        send("USDC", "DE02120300000000202051", "page-00000000002", True)

    [started] = [each for each in sandbox.events() if isinstance(each, StepEvent) and each.input_payload]
    assert b"$amends" not in started.input_payload


@pytest.mark.parametrize("takes_step", [False, True])
def test_an_undo_gets_the_credentials_that_it_reads(sandbox, takes_step):
    revoked = []

    @compensable("keys.issue")
    def issue(login: dict) -> dict:
        return {"api_key": API_KEY}

    if takes_step:

        @issue.undo()
        def revoke_step(step: Step) -> None:
            revoked.append((step.input["login"]["password"], step.output["api_key"]))
    else:

        @issue.undo(arguments={"password": "input.login.password", "api_key": "output.api_key"})
        def revoke(password: str, api_key: str) -> None:
            revoked.append((password, api_key))

    with sandbox.failing_workflow():
        issue({"password": PASSWORD, "card_number": CARD})

    assert revoked == [(PASSWORD, API_KEY)]
    assert (CARD in ledger(sandbox)) is takes_step


def test_a_verify_that_takes_the_step_gets_the_credentials(sandbox):
    users = Users()

    @users.sign_up.verify
    def check(step: Step) -> Undone | StillThere:
        assert step.output["api_key"] == API_KEY
        return StillThere() if step.input["password"] in users.live.values() else Undone()

    with sandbox.failing_workflow():
        users.sign_up("ada", PASSWORD)

    assert (users.deleted, sandbox.incidents()) == ([PASSWORD], [])


@pytest.mark.parametrize("label", ["sending {token}", "sending {input.token}", "{memo|{token}}", "{output.token}"])
def test_a_field_that_the_label_names_is_recorded(sandbox, label):
    @irreversible("coins.send", label=label)
    def send(token: str, password: str) -> dict:
        return {"token": "wrapped-ethereum"}

    with workflow("w"):
        send("wrapped-bitcoin", PASSWORD)

    recorded = [each for each in ("wrapped-bitcoin", "wrapped-ethereum", PASSWORD) if each in ledger(sandbox)]
    assert recorded == ["wrapped-ethereum" if "output" in label else "wrapped-bitcoin"]


def test_many_credentials_cost_one_slow_digest_and_keep_their_places(sandbox, monkeypatch):
    slow_digests = []
    digest = hashlib.pbkdf2_hmac
    monkeypatch.setattr(hashlib, "pbkdf2_hmac", lambda *given: slow_digests.append(1) or digest(*given))
    devices = [{"token": f"device-{number:08}"} for number in range(500)]
    sent = []

    @irreversible("push.send")
    def push(devices: list) -> list:
        sent.append(devices)
        return devices[1:]

    with first_run("resume"):
        push(devices)
    assert len(slow_digests) == 2  # of the arguments, and of the result
    with second_run("resume"):
        push(devices)
        push(devices[::-1])

    assert sent == [devices, devices[::-1]]


def test_a_capture_and_a_preflight_check_get_the_credential(sandbox):
    cities = {"ada": "Rome"}

    @reversible("crm.move", idempotency="natural")
    def move(name: str, city: str, api_key: str, password: str) -> None:
        cities[name] = city

    @move.preflight
    def check(password: str) -> str | None:
        return None if password == PASSWORD else "wrong password"

    @move.capture
    def read(name: str, api_key: str) -> str:
        assert api_key == API_KEY
        return cities[name]

    @move.restore(arguments={"name": "input.name", "city": "captured"})
    def move_back(name: str, city: str) -> None:
        cities[name] = city

    with sandbox.failing_workflow():
        move("ada", "Paris", API_KEY, PASSWORD)

    assert (cities, sandbox.incidents()) == ({"ada": "Rome"}, [])
    assert PASSWORD not in ledger(sandbox)


@pytest.mark.parametrize(("hint", "incidents"), [(str, ["unknown"]), (Annotated[str, Recorded], [])])
def test_a_probe_that_searches_for_a_hidden_value_does_not_report_the_call_as_absent(sandbox, hint, incidents):
    cards = set()

    @compensable("cards.save")
    def save(card_number: hint) -> None:
        cards.add(card_number)

    @save.undo()
    def clear() -> None:
        cards.clear()

    @save.probe
    def find(step: Step) -> Present | Absent:
        return Present(None) if step.input["card_number"] in cards else Absent()

    sandbox.lose_answer(save)
    with sandbox.failing_workflow(), suppress(TimeoutError):
        save(CARD)
    sandbox.advance("1h")

    assert [each.kind for each in sandbox.incidents()] == incidents
    assert bool(cards) == bool(incidents)


@both_kinds
def test_a_call_with_another_credential_does_not_get_the_first_ones_result(sandbox, kind):
    users = Users(resources=["input.name"])
    with first_run(kind):
        users.sign_up("ada", PASSWORD)

    made = None
    with suppress(Exception), second_run(kind):
        made = users.sign_up("ada", "another-password")

    assert made is None if kind == "job" else users.live[made["id"]] == "another-password"


@both_kinds
@pytest.mark.parametrize("has_key", [True, False])
def test_a_call_that_an_earlier_release_recorded_in_plain_text_is_not_repeated(sandbox, monkeypatch, kind, has_key):
    users = Users(has_key=has_key)
    with monkeypatch.context() as patch, first_run(kind):
        patch.setattr(tool_runner, "hide_arguments", lambda call, _: call)
        users.sign_up("ada", PASSWORD)
    assert PASSWORD in ledger(sandbox)

    with second_run(kind):
        users.sign_up("ada", PASSWORD)

    assert users.has_one()
    assert ledger(sandbox).count(PASSWORD) == 1


@pytest.mark.parametrize("name", ["token", "card_number"])
def test_what_the_agent_has_cancelled_by_a_credential_is_not_undone_again(sandbox, name):
    cancelled = []

    @compensable("cards.issue")
    def issue() -> dict:
        return {name: CARD}

    @irreversible("cards.cancel")
    def cancel(token: str = "", card_number: str = "") -> None:
        cancelled.append(token or card_number)

    @issue.undo(arguments={name: f"output.{name}"}, agent_tool="cards.cancel")
    def undo(token: str = "", card_number: str = "") -> None:
        cancelled.append(token or card_number)

    with sandbox.failing_workflow():
        cancel(**issue())

    assert cancelled == [CARD]


# --- results --------------------------------------------------------------------------------------------------------


@both_kinds
def test_a_returned_credential_is_fetched_again_under_the_key(sandbox, kind):
    users = Users()
    with first_run(kind):
        first = users.sign_up("ada", PASSWORD)

    with second_run(kind):
        assert users.sign_up("ada", PASSWORD) == first
    sandbox.advance("1h")

    assert users.has_one()
    assert sandbox.incidents() == []
    assert API_KEY not in ledger(sandbox)


@both_kinds
@pytest.mark.parametrize("options", [{"has_key": False}, {"key_ttl": "5m"}])
def test_without_a_valid_key_only_the_use_of_the_credential_fails(sandbox, kind, options):
    users = Users(**options)
    with first_run(kind):
        first = users.sign_up("ada", PASSWORD)
    users.answers = {"forgotten": None}
    sandbox.advance("10m")

    with second_run(kind):
        again = users.sign_up("ada", PASSWORD)
        assert again["id"] == first["id"]
        with pytest.raises(Rejected, match="named like a credential"):
            f"Bearer {again['api_key']}"
        with pytest.raises(Rejected, match="named like a credential"):
            users.sign_up("bob", again["api_key"])
    sandbox.advance("1h")

    assert users.has_one()
    assert sandbox.incidents() == []


@both_kinds
def test_a_fetch_that_fails_returns_the_recorded_result(sandbox, kind):
    users = Users()
    with first_run(kind):
        first = users.sign_up("ada", PASSWORD)
    users.fails_repeats = True

    with second_run(kind):
        assert users.sign_up("ada", PASSWORD)["id"] == first["id"]
    sandbox.advance("1h")

    assert users.has_one()
    assert sandbox.incidents() == []


@both_kinds
def test_a_call_without_a_key_is_not_sent_again_for_its_credential(sandbox, kind):
    accounts = set()

    @irreversible("accounts.open", idempotency="natural", resources=["input.name"])
    def open_account(name: str) -> dict:
        accounts.add(name)
        return {"api_key": API_KEY}

    with first_run(kind):
        open_account("ada")
    accounts.remove("ada")  # a colleague closes it
    with second_run(kind):
        api_key = open_account("ada")["api_key"]

    assert accounts == set()
    with pytest.raises(Rejected, match="not recorded"):
        str(api_key)


def raise_another_error(api_key):
    try:
        str(api_key)
    except Rejected as error:
        raise RuntimeError("the mail was not sent") from error


@both_kinds
@pytest.mark.parametrize("use", [str, json.dumps, raise_another_error])
def test_a_run_that_fails_on_a_missing_credential_waits_for_an_operator(sandbox, kind, use):
    users = Users(has_key=False)
    with first_run(kind):
        users.sign_up("ada", PASSWORD)

    with pytest.raises((Rejected, TypeError, RuntimeError)), second_run(kind):
        use(users.sign_up("ada", PASSWORD)["api_key"])
    sandbox.advance("3d")

    assert users.has_one()
    assert [each.kind for each in sandbox.incidents()] == ["unfinished"]
    with second_run("resume"):
        users.sign_up("ada", PASSWORD)
    assert users.has_one()
    assert sandbox.incidents() == []


@both_kinds
def test_a_run_that_lacks_a_credential_and_fails_for_another_reason_is_undone(sandbox, kind):
    users = Users(has_key=False)
    with first_run(kind):
        users.sign_up("ada", PASSWORD)

    with suppress(ValueError), second_run(kind):
        raise ValueError(users.sign_up("ada", PASSWORD)["id"])
    sandbox.advance("1h")

    assert (users.deleted, sandbox.incidents()) == ([PASSWORD], [])


def test_a_jobs_next_try_fetches_the_credential_that_an_outage_has_withheld(sandbox):
    users = Users()
    with first_run("job"):
        users.sign_up("ada", PASSWORD)
    users.fails_repeats = True
    with pytest.raises(Rejected), second_run("job"):
        str(users.sign_up("ada", PASSWORD)["api_key"])
    users.fails_repeats = False

    with second_run("job"):
        assert users.sign_up("ada", PASSWORD)["api_key"] == API_KEY

    assert users.has_one()
    assert sandbox.incidents() == []


@both_kinds
@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_later_call_with_the_fetched_credential_is_not_repeated(sandbox, kind, is_renewed):
    users = Users()
    paid = []

    @irreversible("shop.pay")
    def pay(api_key: str) -> None:
        paid.append(api_key)

    with first_run(kind):
        pay(users.sign_up("ada", PASSWORD)["api_key"])
    for answer in users.answers.values() if is_renewed else ():
        answer["api_key"] = "key-of-ada-0002"

    with second_run(kind), pytest.raises(Rejected) if is_renewed else nullcontext():
        pay(users.sign_up("ada", PASSWORD)["api_key"])

    assert paid == [API_KEY]
    assert users.has_one()


class Model(BaseModel, frozen=True):
    id: str
    api_key: str = Field(max_length=20)


@dataclass(frozen=True, slots=True)
class Data:
    id: str
    api_key: str

    def __post_init__(self):
        assert self.api_key.startswith("key-")


class Pair(NamedTuple):
    id: str
    api_key: str


@pytest.mark.parametrize("result", [Model, Data, Pair])
def test_a_result_without_its_credential_keeps_its_type(sandbox, result):
    @irreversible("keys.issue")
    def issue() -> list[result]:
        return [result(id="k1", api_key=API_KEY)]

    with first_run("job"):
        issue()
    with second_run("job"):
        [again] = issue()

    assert (type(again), again.id) == (result, "k1")
    with pytest.raises(Rejected):
        str(again.api_key)


class Card(BaseModel):
    id: str
    card_number: int


class Wallet(BaseModel):
    cards: dict[str, Card | None]


def test_a_credential_deep_in_a_result_changes_none_of_its_types(sandbox):
    @irreversible("wallets.open")
    def open_wallets() -> RootModel[tuple[Wallet, ...]]:
        return RootModel[tuple[Wallet, ...]]((Wallet(cards={"main": Card(id="c1", card_number=int(CARD))}),))

    with first_run("job"):
        open_wallets()
    with second_run("job"):
        card = open_wallets().root[0].cards["main"]

    assert card.id == "c1"
    with pytest.raises(Rejected):
        str(card.card_number)


@pytest.mark.parametrize("field", ["ref", "client_secret"])
def test_a_credential_does_not_make_a_result_of_another_type_replayable(sandbox, field):
    class SdkObject(dict): ...

    @irreversible("intents.create")
    def create():
        return SdkObject({field: API_KEY})

    with first_run("job"):
        create()
    with pytest.raises(Exception, match="cannot be rebuilt"), second_run("job"):
        create()


def test_the_result_that_a_probe_finds_holds_no_credential(sandbox):
    users = Users()

    @users.sign_up.probe
    def find(step: Step) -> Present | Absent:
        return Present(users.answers[step.key], evidence=step.key)

    sandbox.lose_answer(users.sign_up)
    with sandbox.failing_workflow(), suppress(TimeoutError):
        users.sign_up("ada", PASSWORD)

    assert users.deleted == [PASSWORD]
    assert API_KEY not in ledger(sandbox)


@pytest.mark.parametrize("select", [lambda made: made["api_key"], lambda _: {"password": "made-by-the-job"}])
def test_a_jobs_result_with_a_credential_is_not_recorded(sandbox, select):
    users = Users()

    @workflow.run("sign-up-{name}", retry_within="30m", remember_for="14d")
    def job(name):
        return select(users.sign_up(name, PASSWORD))

    job("ada")
    with pytest.raises(AlreadyEnded):
        job("ada")

    assert users.has_one()
    assert API_KEY not in ledger(sandbox)
    assert "made-by-the-job" not in ledger(sandbox)


def test_a_choice_may_hold_a_credential(sandbox):
    users = Users()
    with workflow("w", retry_within="30m"):
        users.sign_up("ada", PASSWORD)
        assert once("mail", lambda: {"password": PASSWORD}) == {"password": PASSWORD}


def send(tools, *ids, error=None):
    with suppress(ConnectionError), answering("m1"), tools.task(thread="ada") as task:
        results = [task.call_tools([("sign_up", {"name": "ada", "password": PASSWORD}, id)])[0] for id in ids]
        if error:
            raise error
        task.finish("Done.")
    return results[-1]


@pytest.mark.parametrize(("has_key", "is_down"), [(True, False), (True, True), (False, False)])
@pytest.mark.parametrize("is_retry", [True, False])
def test_a_models_repeat_gets_the_credential_or_a_note(sandbox, has_key, is_down, is_retry):
    users = Users(has_key=has_key)
    users.fails_repeats = is_down
    read = API_KEY if has_key and not is_down else "credential that was not recorded"
    tools = protect({"sign_up": users.sign_up}, chat="keep")

    if is_retry:
        send(tools, "1", error=ConnectionError())
    result = send(tools, "2") if is_retry else send(tools, "1", "2")
    sandbox.advance("1h")

    assert [each for each in ("was not run again", "user_000000", read) if each not in result.text] == []
    assert users.has_one()
    assert sandbox.incidents() == []
    assert [each for each in (PASSWORD, API_KEY) if each in ledger(sandbox)] == []
