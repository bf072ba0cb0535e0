"""End to end in memory: a retry layer makes the tool's client, session or `self` anew for each try."""

import threading

import httpx
import pytest
import requests
import stripe
import tenacity
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.support.bank import Bank

from amends.producers import workflow
from amends.tools import KEY, irreversible

ENGINES = {name: create_engine("sqlite://") for name in ("ada", "bob")}


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "rows"
    name: Mapped[str] = mapped_column(primary_key=True)


class Account:
    def __init__(self, name):
        self.lock, self.itself, self.http = threading.Lock(), self, http_client(name)


class Slotted:
    __slots__ = ("name",)

    def __init__(self, name):
        self.name = name


def http_client(name):
    return httpx.Client(headers={"Authorization": name}, verify=False)  # it sends nothing, and certificates load slowly


def requests_session(name):
    session = requests.Session()
    session.auth = requests.auth.HTTPBasicAuth(name, "")
    return session


def stored_row(name):
    Base.metadata.create_all(ENGINES["ada"])
    with Session(ENGINES["ada"]) as session:
        row = session.merge(Row(name=name))
        session.commit()
        return row


MAKERS = [
    Account,
    Slotted,
    http_client,
    requests_session,
    stored_row,
    stripe.StripeClient,
    lambda name: Session(ENGINES[name]),
    lambda name: {"accounts": [Account(name)]},
]


@pytest.mark.parametrize("make", MAKERS)
def test_a_retry_with_a_new_object_charges_once(pipeline, make):
    bank = Bank(pipeline, "lost", "lost")

    @tenacity.retry(stop=tenacity.stop_after_attempt(3))
    def pay():
        client = make("ada")
        try:
            return bank.charge(500, client)
        finally:
            getattr(client, "close", int)()

    with workflow("w"):
        assert [pay(), pay()] == [1, 2]
    pipeline.work(10)
    assert (len(bank.charges), pipeline.end()) == (2, ["SUCCEEDED"])


@pytest.mark.parametrize("make", MAKERS)
def test_a_call_for_another_customer_does_not_take_the_key(pipeline, make):
    bank = Bank(pipeline, "lost")
    with workflow("w"):
        with pytest.raises(ConnectionError):
            bank.charge(500, make("ada"))
        assert [bank.charge(500, make("bob")), bank.charge(500, make("ada"))] == [2, 1]


@pytest.mark.parametrize("make", [lambda name: (each for each in name), lambda name: lambda: name])
def test_objects_whose_state_is_hidden_do_not_share_a_key(pipeline, make):
    bank = Bank(pipeline, "lost")
    with workflow("w"):
        with pytest.raises(ConnectionError):
            bank.charge(500, make("ada"))
        assert bank.charge(500, make("bob")) == 2


def test_a_retry_of_a_method_on_a_new_object_charges_once(pipeline):
    bank = Bank(pipeline, "lost")

    class Gateway(Account):
        @irreversible("gateway.charge")
        def charge(self, cents: int, *, idempotency_key: str = KEY) -> int:
            return bank.request(idempotency_key)

    with workflow("w"):
        with pytest.raises(ConnectionError):
            Gateway("ada").charge(500)
        assert [Gateway("bob").charge(500), Gateway("ada").charge(500)] == [2, 1]


@pytest.mark.parametrize("ids", [("a", "a"), ("a", "b"), ("a", None), (None, "a")])
@pytest.mark.parametrize("make", [str, Account])
def test_a_models_call_and_a_plain_call_can_retry_each_other(pipeline, ids, make):
    bank = Bank(pipeline, "lost")
    first, retry = (bank.charge.options(tool_call_id=each) for each in ids)
    with workflow("w"):
        with pytest.raises(ConnectionError):
            first(500, make("ada"))
        assert [retry(500, make("ada")), bank.charge(500, make("ada"))] == [1, 2]
    assert (len(bank.charges), pipeline.end()) == (2, ["SUCCEEDED"])
