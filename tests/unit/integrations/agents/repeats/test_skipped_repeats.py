"""A repeat that does not run is reported to the model and to the caller."""

from typing import Annotated

import pytest

from amends.integrations.agents import Adapter, Answer, Protection, ToolCall
from amends.testing import Sandbox
from amends.tools import Recorded, contract, irreversible


@pytest.fixture(autouse=True)
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.mark.parametrize("is_decorated", [False, True])
@pytest.mark.parametrize("duplicates", ["result", "refuse"])
@pytest.mark.parametrize("chat", [False, True])
def test_a_skipped_repeat_is_reported(caplog, is_decorated, duplicates, chat):
    sold = []

    def sell() -> str:
        sold.append("ticket")
        return "sold"

    if is_decorated:
        sell = irreversible("sell", duplicates=duplicates)(sell)
    contracts = [] if is_decorated else [contract("sell", effect="irreversible", duplicates=duplicates)]
    with Protection(Adapter(), {"sell": sell}, {"contracts": contracts, "chat": chat}).run() as run:
        replies = [run.call(ToolCall("sell", {}, id), lambda _: sell()) for id in ("a", "b")]
        run.finish("Sold two.")
    assert (sold, run.not_repeated) == (["ticket"], ("sell",))
    assert "not run again" in replies[1].text
    assert ("ask the user" in replies[1].text) == chat
    assert "sell was asked for again" in run.notice
    assert "did not run sell again" in caplog.text


@pytest.mark.parametrize(("id", "count"), [("a", 1), (None, 2)])
def test_neither_a_replay_nor_a_call_without_an_id_is_a_skipped_repeat(id, count):
    sold = []
    with Protection(Adapter(), {"sell": None}, {"contracts": [contract("sell", effect="irreversible")]}).run() as run:
        replies = [run.call(ToolCall("sell", {}, id), sold.append) for _ in range(2)]
        run.finish("Sold.")
    assert (len(sold), run.not_repeated) == (count, ())
    assert replies[1] in (None, Answer(None))


@pytest.mark.parametrize(("second", "skipped"), [("ada", ("sell",)), ("bob", ())])
def test_a_sub_agent_repeats_a_call_only_if_it_is_for_the_same_customer(second, skipped):
    sold = []

    def sell(customer: Annotated[str, Recorded]) -> None: ...

    def delegate(_):
        with protection.for_child(()).run() as child:
            child.call(ToolCall("sell", {}, "c", injected={"customer": second}), sold.append)
            child.finish("Sold.")

    contracts = [contract("sell", effect="irreversible"), contract("delegate", effect="none")]
    protection = Protection(Adapter(), {"sell": sell, "delegate": None}, {"contracts": contracts})
    with protection.run() as run:
        run.call(ToolCall("sell", {}, "a", injected={"customer": "ada"}), sold.append)
        run.call(ToolCall("delegate", {}, "b"), delegate)
        run.finish("Sold.")
    assert (len(sold), run.not_repeated) == (2 - len(skipped), skipped)
