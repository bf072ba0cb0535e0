"""Rehearses the Python contracts of examples/. test_tutorial.py rehearses those of the tutorial."""

import runpy
import sys
from collections import Counter
from contextlib import ExitStack, closing
from importlib import import_module

import boto3
import pytest
import stripe
from examples.stripe_payments import payments
from examples.three_services import shop
from tests.architecture.source_roots import ROOT
from tests.docs.rehearsals import as_job
from tests.services.catalog.servers import Front
from tests.services.catalog.stripe_double.api import TOKEN, StripeDouble
from tests.support.http_server import served
from tests.support.moto_server import aws_environment, moto_server

from amends.integrations import intercept
from amends.integrations.tool_loop import protect
from amends.local.story import shipping, warehouse
from amends.local.story import tools as demo
from amends.local.story.http_service import Service, make_server
from amends.local.story.remote import call
from amends.testing import rehearse


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def bank(monkeypatch):
    """A double of Stripe, because localstripe ignores idempotency keys."""
    double = StripeDouble()
    with Front(double) as front:
        double.url = front.url
        monkeypatch.setenv("STRIPE_URL", front.url)
        monkeypatch.setenv("STRIPE_KEY", TOKEN)
        monkeypatch.setattr(stripe, "enable_telemetry", False)
        yield double


def reset_bank(bank):
    """Leave only one customer, and return its id, which is the same each time."""
    bank.__init__()
    return bank.act("POST", "customers", source="tok_visa")["id"]


def test_stripe_payments(bank):
    rehearse(
        as_job(payments.charge, reset_bank(bank), "pm_card_visa", 500),
        world=bank.kept,
        reset=lambda: reset_bank(bank),
    )


def test_chat_service(tmp_path, monkeypatch, stack):
    database = tmp_path / "trips.sqlite"
    monkeypatch.setenv("TRIPS_FILE", str(database))
    monkeypatch.syspath_prepend(ROOT / "examples" / "chat_service")
    for name in {"trips", "support_tools", "support_contracts"} - sys.modules.keys():
        stack.callback(sys.modules.pop, name, None)
    trips, tools = import_module("trips"), import_module("support_tools")
    functions = [tools.change_seat.func, tools.book_extra.func]
    agent = protect(functions, contracts=["support_contracts"])
    ada = {"config": {"configurable": {"customer": "ada"}}}

    def job():
        with agent.task() as task:
            task.call_tools([("change_seat", {"seat": "3C", **ada}, "call-1")])
            task.call_tools([("book_extra", {"extra": "car", **ada}, "call-2")])
            task.finish("Done.")

    rehearse(
        job,
        world=lambda: {"seat": trips.read_seat("ada"), "extras": trips.list_extras("ada")},
        reset=lambda: database.unlink(missing_ok=True),
        edit=lambda: trips.write_seat("ada", "9F"),
        accept=["book_extra"],  # An extra has neither an id nor a key for which a probe could search.
    )


@pytest.mark.parametrize("tool", ["reserve_stock", "charge_card", "book_pickup"])
def test_three_services(tool, tmp_path, monkeypatch):
    def count_effects():
        counts = Counter()
        for system, action, id in shop.read_records():
            counts[system, id] += 1 if action in ("reserved", "charged", "booked") else -1
        return {effect: count for effect, count in counts.items() if count}

    monkeypatch.setenv("SHOP_FOLDER", str(tmp_path))
    table = rehearse(
        as_job(getattr(shop, tool), "7"),
        world=count_effects,
        reset=lambda: (tmp_path / "records.sqlite").unlink(missing_ok=True),
        accept=[f"shop.{tool}"],  # The undos take no key, so that the example would show one that ran twice.
    )
    assert table.count("accepted") == 1


@pytest.mark.exhaustive
def test_order_fulfilment(bank, tmp_path, monkeypatch, stack):
    def start(name, routes):
        service = stack.enter_context(closing(Service(routes, tmp_path / name)))
        server = stack.enter_context(make_server(service, 0, "127.0.0.1"))
        stack.enter_context(served(server))
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv(f"STORY_{name}_URL", url)
        return url

    def fulfil():
        demo.charge("7", "pm_card_visa", 500)
        demo.reserve("7", "mug", 1)
        demo.buy_label("7", "Rome")
        demo.write_order("7")

    def read():
        return {
            "cents": bank.kept(demo.STRIPE_TOKEN),
            "mugs": call("GET", f"{store}/stock").get("mug", warehouse.STOCK_AT_START),
            "labels": [each for each in call("GET", f"{carrier}/labels") if each["state"] == "bought"],
            "orders": [each for each in call("GET", f"{store}/orders") if each["state"] == "open"],
        }

    monkeypatch.setenv("STORY_PAYMENTS_URL", bank.url)
    store, carrier = start("WAREHOUSE", warehouse.ROUTES), start("SHIPPING", shipping.ROUTES)
    rehearse(as_job(fulfil), world=read, reset=bank.__init__)  # Earlier orders may stay in the other services.


@pytest.mark.exhaustive
def test_sdk_script(bank, monkeypatch, stack):
    def list_objects():
        return [each for bucket in buckets for each in bucket.objects.all()]

    url = stack.enter_context(moto_server())
    for name, value in aws_environment(url).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
    monkeypatch.setattr(stripe, "api_key", TOKEN)
    monkeypatch.setattr(stripe, "api_base", bank.url)
    monkeypatch.setattr("amends.intercept", lambda **options: stack.enter_context(intercept(**options)))
    buckets = [boto3.resource("s3").create_bucket(Bucket=name) for name in ("receipts", "warehouse")]
    fulfil = runpy.run_path(str(ROOT / "examples" / "sdk_script" / "protected.py"))["fulfil"]
    customer = reset_bank(bank)
    rehearse(
        lambda: fulfil("7", customer),
        world=lambda: (bank.kept(), {(each.bucket_name, each.key): each.e_tag for each in list_objects()}),
        reset=lambda: (reset_bank(bank), [each.delete() for each in list_objects()]),
        edit=lambda: buckets[1].put_object(Key="7.txt", Body=b"Hold it"),
        accept=["aws.s3.put_object"],  # A kill needs an operator, and so does an overwrite without versioning.
        connections={"stripe": {"url": bank.url, "token": TOKEN}},
    )
