"""If what became of a call differs from the result that the model has read, the next turn's model is told once."""

import uuid
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import undo
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, Present, Step, compensable, irreversible, read_only

PAY = "pay", {"who": "bob"}
MAIL = "mail", {"to": "bob"}


class Desk:
    """A chat whose first payment ends with `failure`, which is an exception or a result."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.payments, self.mails = [], []
        self.failure = None
        self.lands = True

        @compensable("bank.pay", resources=["input.who"], key_ttl="24h")
        def pay(who: str, key: str = KEY) -> str:
            if self.lands and key not in self.payments:
                self.payments.append(key)
            failure, self.failure = self.failure, None
            if isinstance(failure, Exception):
                raise failure
            return failure or key

        @pay.probe
        def find(step: Step):
            return Present(step.key) if step.key in self.payments else Absent()

        @pay.undo(arguments={"id": "output"})
        def refund(id: str):
            self.payments.remove(id)

        @compensable("post.send")
        def mail(to: str) -> str:
            self.mails.append(to)
            return "sent"

        @irreversible("depot.ship")
        def ship() -> str:
            return "shipped"

        @compensable("tables.reserve")
        def reserve() -> str:
            return "Failed to get a terrace table. Reserved one indoors."

        mail.undo(idempotency="natural", commutes=True, residue="the recipient has it")(lambda: None)
        reserve.undo()(lambda: None)
        self.pay, self.mail = pay, mail
        self.use(pay, mail, ship, reserve)

    def use(self, *tools, **options):
        self.tools = protect(list(tools), chat="keep", undo_for="24h", **options)

    def say(self, message, *calls, fails=False, shown=None):
        """Return the note and the calls' results. `shown` has the ids of the results that the conversation has."""
        self.ids = [uuid.uuid4().hex for _ in calls]
        texts = []
        with suppress(ConnectionError, AgentKilled), answering(message):
            task = self.tools.task(thread="ada")
            if shown:
                task.run.note_results(shown)
            with task:
                texts.append(task.note)
                texts += [task.call_tools([(*call, id)])[0].text for call, id in zip(calls, self.ids, strict=True)]
                if fails:
                    raise ConnectionError
                task.finish("Done.")
        self.sandbox.advance("5m")
        return texts


@pytest.fixture
def desk():
    with Sandbox() as sandbox:
        yield Desk(sandbox)


@pytest.mark.parametrize("fails", [False, True], ids=["answered", "interrupted"])
@pytest.mark.parametrize("lands", [False, True])
def test_a_payment_that_is_refunded_after_its_timeout_is_told_once(desk, fails, lands):
    desk.failure, desk.lands = TimeoutError(), lands
    _, error = desk.say("m1", PAY, fails=fails)
    assert error.startswith("Error: TimeoutError\nIf this call has taken effect all the same, amends may undo it")
    [note] = desk.say("m2")
    told = 'pay {"who": "bob"} gave an error or no result, so whatever it did was undone'
    assert (desk.payments, told in note, desk.say("m3")) == ([], lands, [""])


def test_the_error_of_a_call_that_cannot_be_undone_announces_no_undo(desk):
    @irreversible("depot.ship")
    def ship() -> str:
        raise TimeoutError

    desk.use(ship)
    assert desk.say("m1", ("ship", {})) == ["", "Error: TimeoutError"]


@pytest.mark.parametrize(
    ("failure", "later"), [("Error: timeout", []), (TimeoutError(), [("ship", {})])], ids=["wording", "relied on"]
)
def test_a_payment_that_stays_after_an_error_is_told_and_its_repeat_is_questioned(desk, failure, later):
    desk.failure = failure
    desk.say("m1", PAY, *later)
    note, question = desk.say("m2", PAY)
    assert 'pay {"who": "bob"} seemed to fail, but it has succeeded' in note
    assert (question.startswith("pay was not run"), len(desk.payments)) == (True, 1)
    assert (desk.say("m3", PAY)[0], len(desk.payments)) == ("", 2)


def test_a_model_may_insist_on_a_further_payment_and_its_undo_leaves_the_first(desk):
    desk.failure = "Error: timeout"
    desk.say("m1", PAY)
    first = list(desk.payments)
    desk.say("m2", PAY, PAY)
    assert len(desk.payments) == 2
    undo("m2", thread="ada")
    assert desk.payments == first


def test_a_stored_result_that_reads_like_an_error_does_not_show_an_interrupted_payment(desk):
    desk.failure = "Error: timeout"
    desk.say("m1", PAY, fails=True)
    note, answer = desk.say("m2", PAY, shown=desk.ids)
    assert '- pay {"who": "bob"}: done' in note
    assert (answer.startswith("pay was not run"), len(desk.payments)) == (True, 1)


def test_a_call_that_may_have_taken_effect_is_told_with_its_result(desk):
    desk.say("m1", ("reserve", {}), fails=True)
    assert "- reserve: may have taken effect; it returned Failed to get a terrace table. Res" in desk.say("m1")[0]


def test_an_email_that_was_cut_off_may_have_been_sent(desk):
    desk.sandbox.kill_in(desk.mail)
    desk.say("m1", MAIL)
    note, question = desk.say("m1", MAIL)
    assert ('- mail {"to": "bob"}: may have taken effect' in note, "undone" in note) == (True, False)
    assert ("may have taken effect" in question, desk.mails) == (True, ["bob"])
    desk.say("m2", MAIL)
    assert desk.mails == ["bob", "bob"]


def test_the_note_of_an_undo_has_the_models_names_and_calls_no_email_undone(desk):
    desk.say("m1", PAY, MAIL)
    undo("m1", thread="ada")
    lines = [each.partition(" (call")[0] for each in desk.say("m2")[0].splitlines()[1:]]
    assert lines == [
        "- pay: undone",
        "- mail: cannot be undone, so it stays if it took effect; it leaves behind: the recipient has it",
    ]


def test_the_result_of_a_sub_agents_tool_is_not_quoted_to_its_parent(desk):
    def pay_salary(who: str) -> str:
        desk.pay(who)
        return "The salary is 98000."

    @read_only("payroll")
    def payroll(who: str) -> str:
        with protect([pay_salary], unclassified="allow").task() as task:
            task.call_tools([("pay_salary", {"who": who}, "inner")])
            task.finish("Paid.")
        return "Paid."

    desk.use(payroll, desk.pay, unclassified="allow")
    desk.say("m1", ("payroll", {"who": "bob"}), fails=True)
    [note] = desk.say("m2")
    assert ("- pay_salary" in note, "98000" in note) == (True, False)
    _, question = desk.say("m3", PAY)
    assert (question.startswith("pay was not run"), "98000" in question, len(desk.payments)) == (True, False, 1)


@pytest.mark.parametrize("result", [{"api_key": "sk-live-SECRET123"}, "x" * 20_000], ids=["credential", "large"])
def test_a_tool_that_has_returned_is_done_although_its_result_is_not_recorded(desk, result):
    def enrol(who: str):
        desk.pay(who)
        return result

    desk.use(enrol, unclassified="allow")
    desk.say("m1", ("enrol", {"who": "bob"}), fails=True)
    [line] = desk.say("m2")[0].splitlines()[1:-1]
    assert (line.startswith("- enrol"), line.endswith(": done")) == (True, True)
