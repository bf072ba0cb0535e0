"""Chats, jobs and a colleague work on a few shared records, and Undo is pressed on random finished work.

An undo is right if the records are as if its work had never happened. The control is a careful hand-written undo. Both
can be fooled, as by a value that was changed and then written again, so amends must only be no worse than the control.
"""

import random
from collections import Counter
from dataclasses import dataclass, field

import httpx
import psycopg
import pytest
from tests.postgres.shared_shop import TABLES, Shop
from tests.postgres.undo_judge import list_writes, replay, undo_blindly, undo_carefully
from tests.support.rest_service import TOKEN, Crm
from tests.support.seeds import TEST_SEED

from amends.integrations import answering, intercept
from amends.integrations.tool_loop import protect
from amends.producers import undo, workflow
from amends.testing import Sandbox
from amends.tools import contract

WORLDS = 20
WORLDS_MAX = 80  # for a seed whose first worlds lack a wanted outcome
WANTED = Counter({"undone": 40, "undone beside later turns": 4, "refused as changed": 8, "refused as later": 4})
PRESSES = 6
THREADS = ("ada", "ada", "ada", "bob", "cy", "", "")  # a job has none


@dataclass(eq=False)
class Work:
    """A turn, a job or a colleague's edit. `effects` has the writes of each of its calls."""

    id: str
    thread: str = ""
    calls: list = field(default_factory=list)
    effects: list = field(default_factory=list)
    is_undone: bool = False


def writes_of(works):
    return [write for work in works for writes in work.effects for write in writes]


class World:
    def __init__(self, seed, shop, sandbox):
        self.random = random.Random(seed)
        self.calls_max = 1 if seed % 2 else 4  # Long turns are seldom independent of each other.
        self.shop = shop
        self.sandbox = sandbox
        self.start = shop.read()
        self.history = []
        self.buttons = []
        contracts = [contract(name, effect="none") for name in shop.intercepted]
        self.chat = protect(shop.tools, contracts=contracts, chat="keep", undo_for="24h")

    def play(self):
        """Yield the outcome of each press, until the records no longer follow from the history."""
        for _ in range(PRESSES):
            self.add_work()
        for _ in range(PRESSES):
            outcome = self.press(self.buttons.pop(self.random.randrange(len(self.buttons))))
            yield outcome
            if not outcome.startswith(("undone", "refused")):
                return
            if not self.buttons or self.random.random() < 0.3:
                self.add_work()

    def choose_calls(self, work, count):
        """Yield calls for the caller to make, and note what each has written. None is a repeat within its work."""
        self.history.append(work)
        for _ in range(count):
            before = self.shop.read()
            possible = [each for each in self.shop.list_calls(before) if each not in work.calls]
            tool = self.random.choice(sorted({name for name, _ in possible}))
            work.calls.append(self.random.choice([each for each in possible if each[0] == tool]))
            print(work.id, work.thread, *work.calls[-1])
            yield work.calls[-1]
            work.effects.append(list_writes(before, self.shop.read()))
            assert work.effects[-1], "the call has had no effect"

    def add_work(self):
        work = Work(f"work-{len(self.history)}", self.random.choice(THREADS))
        calls = self.choose_calls(work, self.random.randint(1, self.calls_max))
        if work.thread:
            with answering(work.id), self.chat.task(thread=work.thread) as task:
                for number, (name, arguments) in enumerate(calls):
                    task.call_tools([(name, arguments, f"{work.id}-{number}")])
                task.finish("Done.")
        else:
            with workflow(work.id, undo_for="24h"):
                for name, arguments in calls:
                    self.shop.tools[name](**arguments)
        self.buttons.append(work)
        self.sandbox.advance("1m")
        for name, arguments in self.choose_calls(Work("colleague"), self.random.randint(0, 1)):
            self.shop.call_as_colleague(name, arguments)

    def press(self, work):
        since = self.history[self.history.index(work) + 1 :]
        later = [each for each in since if work.thread and each.thread == work.thread and not each.is_undone]
        is_edit = self.random.random() < 0.2
        covered = [work, *later] if is_edit else [work]
        options = {"thread": work.thread, "later": is_edit, "keep_later": not is_edit} if work.thread else {}
        before = self.shop.read()
        receipt = undo(work.id, **options)
        print("Undo", work.id, options, receipt, receipt.cause)
        self.sandbox.advance("10m")
        after = self.shop.read()
        listed = [work, *(each for each in since if is_edit and work.thread and each.thread == work.thread)]
        self.check_receipt(receipt, listed, before, after)
        if receipt.needs_operator:
            return "left to an operator"
        if not receipt.is_undone:
            assert after == before, "a refused undo has changed something"
            assert receipt.refusal == "changed" or (receipt.refusal == "later" and later and not is_edit)
            return f"refused as {receipt.refusal}"
        for each in covered:
            each.is_undone = True
        self.buttons = [each for each in self.buttons if not each.is_undone]
        ideal = replay(self.start, writes_of(each for each in self.history if not each.is_undone))
        if after == ideal:
            return "undone beside later turns" if later and not is_edit else "undone"
        assert undo_carefully(before, writes_of(covered)) == after, "amends is wrong where the control is right"
        return "as wrong as the control"

    def check_receipt(self, receipt, listed, before, after):
        """Check each statement of a receipt against the records."""
        calls = [(work, writes) for work in listed for writes in work.effects]
        undone = []
        for change, (work, writes) in zip(receipt.changes, calls, strict=True):
            if work.is_undone:
                assert change.state == "undone"
            elif change.state == "undone":
                undone += writes
            elif change.state == "changed":
                assert self.is_used(work, writes, listed), "nobody else has changed or used it"
        assert after == undo_blindly(before, undone), "exactly the calls that are said to be undone must be gone"
        assert receipt.needs_operator == bool(self.sandbox.incidents())
        if receipt.refusal == "changed":
            assert any(each.state == "changed" and each.cause for each in receipt.changes), "no call is marked"

    def is_used(self, work, writes, listed):
        """Return whether other work or its undo may have met these writes since."""
        since = [each for each in self.history[self.history.index(work) :] if each not in listed]
        others = writes_of(since + [each for each in self.history if each.is_undone])
        return any(own.meets(other) for own in writes for other in others)


@pytest.fixture
def play(database):
    """A function that plays the world of a seed, and returns its outcomes."""
    database.run(TABLES)
    database.install(counters=["stock.quantity"])

    def play(seed):
        print("World", seed)
        with Crm() as crm:
            contact = {"collection": f"{crm.url}/contacts", "referenced_by": []}
            contracts = ["postgres", {"resources": {"crm.contact": contact}}]
            headers = {"Authorization": f"Bearer {TOKEN}"}
            with (
                intercept(contracts=contracts),
                psycopg.connect(database.url, autocommit=True) as connection,
                httpx.Client(base_url=crm.url, headers=headers, trust_env=False) as http,
            ):
                shop = Shop(database, connection, crm, http)
                with Sandbox(contracts=contracts, connections={"crm": {"url": crm.url, "token": TOKEN}}) as sandbox:
                    return list(World(seed, shop, sandbox).play())

    return play


@pytest.mark.exhaustive
def test_receipts_are_true_and_undo_is_as_safe_as_a_careful_one_by_hand(play):
    outcomes = Counter()
    for number in range(WORLDS_MAX):
        outcomes.update(play(TEST_SEED * 1_000 + number))
        if number + 1 >= WORLDS and outcomes >= WANTED:
            break
    print(outcomes)
    assert outcomes >= WANTED
    # A record that one request has written twice is checked only in part, so an undo can stop halfway, but seldom.
    assert outcomes["left to an operator"] <= 2
