"""Arguments and results that are named like credentials stay out of the ledger, and no call suffers for it."""

from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import pytest
from pydantic import BaseModel

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import once, recorder, workflow
from amends.producers.execution import tool_runner
from amends.schemas.facts import StepEvent
from amends.schemas.rules.data_flow import call_digest, canonical_call, id_digest
from amends.testing import Sandbox
from amends.tools import KEY, Absent, Present, Recorded, Step, compensable, irreversible, read_only, reversible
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

        def keyed(name: str, password: str, *, key: str = KEY) -> dict:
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
    api_key: str


@dataclass(frozen=True, slots=True)
class Data:
    id: str
    api_key: str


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


@pytest.mark.parametrize(("has_key", "read"), [(True, API_KEY), (False, "credential that was not recorded")])
@pytest.mark.parametrize("is_retry", [True, False])
def test_a_models_repeat_gets_the_credential_or_a_note(sandbox, has_key, read, is_retry):
    users = Users(has_key=has_key)
    tools = protect({"sign_up": users.sign_up}, chat="keep")

    if is_retry:
        send(tools, "1", error=ConnectionError())
    result = send(tools, "2") if is_retry else send(tools, "1", "2")
    sandbox.advance("1h")

    assert [each for each in ("was not run again", "user_000000", read) if each not in result.text] == []
    assert users.has_one()
    assert sandbox.incidents() == []
    assert [each for each in (PASSWORD, API_KEY) if each in ledger(sandbox)] == []
