"""A call loses its answer, and the model tries again."""

import pytest
import requests
from tests.support.order_service import DROP, Fault, order_service

from amends.integrations import intercept, resource
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, Present, Step, compensable, irreversible


@pytest.fixture
def shop():
    with order_service() as service:
        yield service


@pytest.fixture
def sandbox(shop):
    create = {"key_header": "Idempotency-Key"}
    orders = resource("shop.order", collection=f"{shop.url}/orders", referenced_by=[], create=create)
    with Sandbox(connections={"shop": {"url": shop.url}}) as opened, intercept(contracts=[orders]):
        yield opened


def converse(tool, *calls):
    """Make each call in a response of its own, and return what the model reads."""
    texts = []
    with protect([tool], unclassified="allow").task() as task:
        for number, arguments in enumerate(calls):
            (result,) = task.call_tools([(tool.__name__, arguments, f"call_{number}")])
            texts.append(result.text)
        task.finish("Done.")
    return texts


def incidents(sandbox):
    sandbox.advance("2h")
    return [each.kind for each in sandbox.incidents()]


@pytest.mark.parametrize("applies", [True, False])
@pytest.mark.parametrize(("lost", "calls"), [(0, 2), (1, 2), (2, 3), (1, 3)])
def test_the_shop_has_one_order_for_each_that_the_model_hears_of(shop, sandbox, applies, lost, calls):
    def order() -> dict:
        return requests.post(f"{shop.url}/orders", json={"state": "open"}, timeout=30).json()

    shop.faults = [Fault(DROP, applies=applies)] * lost
    converse(order, *[{}] * calls)
    assert incidents(sandbox) == []
    assert shop.created == len(shop.orders) == calls - lost


@pytest.mark.parametrize("between", ["1", "2"])
@pytest.mark.parametrize("applies", [True, False])
def test_a_retried_update_sets_its_value(shop, sandbox, between, applies):
    def update(id: str, state: str) -> dict:
        return requests.patch(f"{shop.url}/orders/{id}", json={"state": state}, timeout=30).json()

    shop.orders = {"1": {"state": "open"}, "2": {"state": "open"}}
    shop.faults = [Fault(DROP, applies=applies)]
    close = {"id": "1", "state": "closed"}
    converse(update, close, {"id": between, "state": "held"}, close)
    assert incidents(sandbox) == []
    assert shop.orders["1"] == {"state": "closed"}


def test_an_order_that_the_model_has_deleted_is_made_again(shop, sandbox):
    def order() -> dict:
        return requests.post(f"{shop.url}/orders", json={"state": "open"}, timeout=30).json()

    def delete() -> None:
        requests.delete(f"{shop.url}/orders/{next(iter(shop.orders))}", timeout=30)

    shop.faults = [Fault(DROP, applies=True)]
    with protect([order, delete], unclassified="allow").task() as task:
        for number, name in enumerate(["order", "delete", "order"]):
            task.call_tools([(name, {}, f"call_{number}")])
        task.finish("Done.")
    assert len(shop.orders) == 1


RENT = {"invoice": "INV-7", "memo": "March rent"}
REWORDED = {"invoice": "INV-7", "memo": "Rent for March"}
WATER = {"invoice": "INV-8", "memo": "Water"}


def open_bank(*, applies=True, has_probe=True, in_words=False, declare=irreversible, **options):
    """Return a tool whose first call loses its answer, and the memos of the transfers by key."""
    paid = {}
    keys = []

    @declare("bank.pay", resources=["input.invoice"], **options)
    def pay(invoice: str, memo: str, *, key: str = KEY) -> str:
        keys.append(key)
        if applies or len(keys) > 1:
            paid.setdefault(key, memo)
        if len(keys) > 1:
            return f"Paid {memo}."
        if in_words:
            return "Error: the bank timed out"
        raise TimeoutError

    def was_paid(step: Step) -> Present | Absent:
        return Present(f"Paid {paid[step.key]}.", evidence=step.key) if step.key in paid else Absent()

    def refund(invoice: str) -> None:
        paid.clear()

    if has_probe:
        pay.probe(was_paid)
    if declare is compensable:
        pay.undo(arguments={"invoice": "input.invoice"})(refund)
    return pay, paid


@pytest.mark.parametrize("declare", [irreversible, compensable])
@pytest.mark.parametrize("in_words", [True, False])
@pytest.mark.parametrize(("applies", "memo"), [(True, "March rent"), (False, "Rent for March")])
def test_a_reworded_retry_pays_once_and_the_model_hears_the_result(sandbox, declare, in_words, applies, memo):
    pay, paid = open_bank(applies=applies, in_words=in_words, declare=declare)
    texts = converse(pay, RENT, WATER, REWORDED)
    assert incidents(sandbox) == []
    assert sorted(paid.values()) == [memo, "Water"]
    assert f"Paid {memo}." in texts[2]


def test_an_equal_retry_pays_once_if_the_bank_ignores_keys(sandbox):
    pay, paid = open_bank(duplicates="allow", idempotency="neither")
    converse(pay, RENT, RENT)
    assert incidents(sandbox) == []
    assert len(paid) == 1


def test_a_model_that_has_heard_of_the_first_payment_can_make_a_second(sandbox):
    pay, paid = open_bank()
    converse(pay, RENT, REWORDED, REWORDED)
    assert incidents(sandbox) == []
    assert list(paid.values()) == ["March rent", "Rent for March"]


@pytest.mark.parametrize("applies", [True, False])
def test_without_a_probe_the_model_is_told_to_repeat_its_first_call(sandbox, applies):
    pay, paid = open_bank(applies=applies, has_probe=False)
    texts = converse(pay, RENT, REWORDED, REWORDED, RENT)
    assert "Retry only with that call's arguments" in texts[1]
    assert incidents(sandbox) == []
    assert list(paid.values()) == ["March rent"]


def test_a_retry_keeps_its_key_across_resumes(sandbox):
    pay, paid = open_bank(duplicates="allow")
    with workflow("rent") as job:
        with pytest.raises(TimeoutError):
            pay.options(tool_call_id="first")(**RENT)
        job.leave_open("1h")
    for _ in range(2):
        with workflow("rent", on_existing="resume") as job:
            pay.options(tool_call_id="retry")(**RENT)
            job.leave_open("1h")
    assert len(paid) == 1


def test_a_call_with_an_undo_and_no_probe_is_held_once(sandbox):
    pay, paid = open_bank(has_probe=False, declare=compensable)
    texts = converse(pay, RENT, REWORDED, RENT)
    assert "Retry only with that call's arguments" in texts[1]
    assert (list(paid.values()), incidents(sandbox)) == (["March rent"], [])

    pay, paid = open_bank(has_probe=False, declare=compensable)
    assert converse(pay, RENT, REWORDED, REWORDED)[2] == "Paid Rent for March."


def test_a_replayed_response_does_not_make_the_retry_that_was_skipped(sandbox):
    pay, paid = open_bank()
    tools = protect([pay])
    with tools.task() as task:
        task.call_tools([("pay", RENT, "first")])
        task.call_tools([("pay", REWORDED, "retry")])
        task.pause("it asks the user")
    assert task.run.not_repeated == ("bank.pay",)
    with tools.task(resume=task.state) as task:
        task.call_tools([("pay", REWORDED, "retry")])
        task.finish("Done.")
    assert list(paid.values()) == ["March rent"]


def test_a_transfer_whose_worker_was_killed_is_not_paid_again_in_other_words(sandbox):
    pay, paid = open_bank(in_words=True)
    tools = protect([pay])
    with tools.task() as task:
        task.pause("it asks the user")
    sandbox.kill_in(pay)
    with pytest.raises(AgentKilled), tools.task(resume=task.state) as killed:
        killed.call_tools([("pay", RENT, "first")])
    with tools.task(resume=task.state) as resumed:
        resumed.call_tools([("pay", REWORDED, "retry")])
        resumed.finish("Done.")
    assert list(paid.values()) == ["March rent"]


def test_a_chats_lost_request_stays_once_another_tool_has_acted(shop, sandbox):
    def order() -> dict:
        return requests.post(f"{shop.url}/orders", json={"state": "open"}, timeout=30).json()

    ship = compensable("post.ship", resources=["input.parcel"])(lambda parcel: None)
    ship.undo(idempotency="natural", commutes=True)(lambda: None)
    shop.faults = [Fault(DROP, applies=True)]
    with protect({"order": order, "ship": ship}, unclassified="allow", chat="keep").task(thread="ada") as task:
        task.call_tools([("order", {}, "call_1")])
        task.call_tools([("ship", {"parcel": "books"}, "call_2")])
        task.finish("Done.")
    assert (incidents(sandbox), len(shop.orders)) == (["abandoned_call"], 1)
