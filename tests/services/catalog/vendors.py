"""Each vendor's real SDK on a local server, and a case for every ready-made contract.

A case prepares what its call needs, and returns the call.
"""

import time

import github
import pytest
import slack_sdk
import stripe
from tests.services.catalog import github_mock, slack_mock
from tests.services.catalog.github_mock import MAIN, NEXT
from tests.services.catalog.slack_mock import CHANNEL

CARD = {"number": "4242424242424242", "exp_month": 12, "exp_year": 2040, "cvc": "123"}


class Stripe:
    name, host, token, tested_against = "stripe", "api.stripe.com", "sk_test_fake_token", "localstripe"

    def __init__(self, front):
        self.front = front
        self.api = self.client()

    def client(self, retries=0, **options):
        addresses = {"api": self.front.url}
        return stripe.StripeClient(self.token, base_addresses=addresses, max_network_retries=retries, **options).v1

    def all(self, kind):
        return [each.to_dict() for each in getattr(self.api, kind).list({"limit": 100}).auto_paging_iter()]

    def state(self):
        """Return the money that was kept or is held, the payments that can still be made, customers and plans."""
        intents = [each for each in self.all("payment_intents") if each["status"] != "succeeded"]
        released = {each["id"] for each in intents if each["status"] == "canceled"}
        charges = [e for e in self.all("charges") if e["status"] != "failed" and e["payment_intent"] not in released]
        return {
            "kept": sum(each["amount"] - each["amount_refunded"] for each in charges),
            "open": {e["id"]: (e["amount"], _filled(e["metadata"])) for e in intents if e["id"] not in released},
            "customers": {
                each["id"]: (each["name"] or "", each["email"] or "", _filled(each["metadata"]))
                for each in self.all("customers")
            },
            "subscriptions": {
                each["id"]: (each["plan"]["id"], each["quantity"], each["cancel_at_period_end"])
                for each in self.all("subscriptions")
            },
        }

    def card(self, number=CARD["number"]):
        return self.api.payment_methods.create({"type": "card", "card": {**CARD, "number": number}}).id

    def payment(self, **more):
        return {"amount": 1250, "currency": "eur", "payment_method": self.card(), **more}

    def customer(self):
        card = self.card()
        fields = {"name": "Ada", "payment_method": card, "invoice_settings": {"default_payment_method": card}}
        return self.api.customers.create({**fields, "metadata": {"tier": "basic"}}).id

    def plan(self, amount=900):
        fields = {"amount": amount, "currency": "eur", "interval": "month", "product": {"name": "Tea"}}
        return self.api.plans.create(fields).id

    def subscription(self):
        return {"customer": self.customer(), "items": [{"plan": self.plan()}]}

    def intent(self, **more):
        return self.api.payment_intents.create(self.payment(**more)).id

    def charge(self, **more):
        return {"amount": 1250, "currency": "eur", "source": self.card(), **more}


class Shop(Stripe):
    """The SDK on the double. `other` makes a request as another actor."""

    def __init__(self, front):
        super().__init__(front)
        self.double = front.answer
        self.get = self.double.get
        self.price = self.other("prices", unit_amount=2000, currency="eur")

    def other(self, path, **parameters):
        return self.double.act("POST", path, **parameters)["id"]

    def subscribing(self, customer=None, **more):
        customer = customer or self.other("customers", source="tok_visa")
        return {"customer": customer, "items": [{"price": self.price}], **more}

    def lose(self, what, call, *arguments):
        self.front.lose = what
        with pytest.raises(stripe.APIConnectionError):
            call(*arguments)


def _filled(metadata):
    return {key: value for key, value in metadata.items() if value}  # localstripe keeps a removed key, as ""


class GitHub:
    name, host, token, tested_against = "github", "api.github.com", github_mock.TOKEN, "mock"

    def __init__(self, front):
        self.front, self.mock, self.state = front, front.answer, front.answer.state
        quick = {"retry": None, "seconds_between_requests": None, "seconds_between_writes": None}
        self.api = github.Github(base_url=front.url, auth=github.Auth.Token(self.token), **quick)
        self.repo = self.api.get_repo("acme/shop")

    def issue(self):
        return self.repo.create_issue("Leak", labels=["bug"])

    def pull(self):
        return self.repo.create_pull("main", "old", title="Fix")


class Slack:
    name, host, token, tested_against = "slack", "slack.com", slack_mock.TOKEN, "mock"

    def __init__(self, front):
        self.front, self.mock, self.state = front, front.answer, front.answer.state
        self.api = slack_sdk.WebClient(self.token, base_url=f"{front.url}/api/", retry_handlers=[])

    def message(self):
        return {"channel": CHANNEL, "ts": self.api.chat_postMessage(channel=CHANNEL, text="Draft")["ts"]}

    def later(self):
        return {"channel": CHANNEL, "text": "Stand-up", "post_at": int(time.time()) + 3600}


VENDORS = {each.name: each for each in (Stripe, GitHub, Slack)}


def later(function, *arguments, **keywords):
    return lambda: function(*arguments, **keywords)


CASES = {
    "stripe.payment_intents.create": lambda s: later(s.api.payment_intents.create, s.payment(confirm=True)),
    "stripe.payment_intents.create:unconfirmed": lambda s: later(s.api.payment_intents.create, s.payment()),
    "stripe.payment_intents.create:manual": lambda s: later(
        s.api.payment_intents.create, s.payment(confirm=True, capture_method="manual")
    ),
    "stripe.payment_intents.update": lambda s: later(
        s.api.payment_intents.update, s.intent(), {"metadata": {"order": "7"}}
    ),
    "stripe.payment_intents.confirm": lambda s: later(s.api.payment_intents.confirm, s.intent()),
    "stripe.payment_intents.capture": lambda s: later(
        s.api.payment_intents.capture, s.intent(confirm=True, capture_method="manual"), {"amount_to_capture": 1000}
    ),
    "stripe.payment_intents.cancel": lambda s: later(s.api.payment_intents.cancel, s.intent()),
    "stripe.charges.create": lambda s: later(s.api.charges.create, s.charge()),
    "stripe.charges.create:uncaptured": lambda s: later(s.api.charges.create, s.charge(capture=False)),
    "stripe.charges.capture": lambda s: later(
        s.api.charges.capture, s.api.charges.create(s.charge(capture=False)).id, {"amount": 1000}
    ),
    "stripe.refunds.create": lambda s: later(s.api.refunds.create, {"payment_intent": s.intent(confirm=True)}),
    "stripe.customers.create": lambda s: later(s.api.customers.create),
    "stripe.customers.update": lambda s: later(
        s.api.customers.update,
        s.customer(),
        {"name": "Ada L.", "email": "ada@example.com", "metadata": {"tier": "gold", "new": "1"}},
    ),
    "stripe.customers.delete": lambda s: later(s.api.customers.delete, s.customer()),
    "stripe.subscriptions.create": lambda s: later(s.api.subscriptions.create, s.subscription()),
    "stripe.subscriptions.create:trial": lambda s: later(
        s.api.subscriptions.create, {**s.subscription(), "trial_period_days": 7}
    ),
    "stripe.subscriptions.update": lambda s: later(
        s.api.subscriptions.update, s.api.subscriptions.create(s.subscription()).id, {"cancel_at_period_end": True}
    ),
    "stripe.subscriptions.update:items": lambda s: later(
        s.api.subscriptions.update,
        s.api.subscriptions.create(s.subscription()).id,
        {"items": [{"plan": s.plan(1900), "quantity": 2}]},
    ),
    "stripe.subscriptions.cancel": lambda s: later(
        s.api.subscriptions.cancel, s.api.subscriptions.create(s.subscription()).id
    ),
    "stripe.payment_methods.create": lambda s: s.card,
    "stripe.payment_methods.attach": lambda s: later(
        s.api.payment_methods.attach, s.card(), {"customer": s.customer()}
    ),
    "stripe.tokens.create": lambda s: later(s.api.tokens.create, {"card": CARD}),
    "stripe.setup_intents": lambda s: later(s.api.setup_intents.create, {"usage": "off_session"}),
    "stripe.invoices.create_preview": lambda s: later(
        s.api.invoices.create_preview, {"customer": s.api.subscriptions.create(s.subscription()).customer}
    ),
    "github.issues.create": lambda g: later(g.repo.create_issue, "Crash", "It crashes.\r\n"),
    "github.issues.update": lambda g: later(
        g.issue().edit, title="Big leak", body="More", labels=["a"], assignees=["x"]
    ),
    "github.issues.update:close": lambda g: later(g.issue().edit, state="closed", state_reason="completed"),
    "github.issues.add_labels": lambda g: later(g.issue().add_to_labels, "bug", "Needs review"),
    "github.comments.create": lambda g: later(g.issue().create_comment, "Looking"),
    "github.comments.update": lambda g: later(g.issue().create_comment("Looking").edit, "Fixed"),
    "github.comments.delete": lambda g: g.issue().create_comment("Looking").delete,
    "github.pulls.create": lambda g: g.pull,
    "github.pulls.update": lambda g: later(g.pull().edit, title="Better fix", base="release"),
    "github.pulls.merge": lambda g: g.pull().merge,
    "github.refs.create": lambda g: later(g.repo.create_git_ref, "refs/heads/fix/leak", MAIN),
    "github.refs.update": lambda g: later(g.repo.get_git_ref("heads/old").edit, NEXT),
    "github.refs.delete": lambda g: g.repo.get_git_ref("heads/old").delete,
    "github.git_objects.create": lambda g: later(g.repo.create_git_blob, "text", "utf-8"),
    "github.harmless": lambda g: later(g.api.render_markdown, "text"),
    "slack.messages.post": lambda s: later(s.api.chat_postMessage, channel=CHANNEL, text="R&D: https://example.com/x"),
    "slack.messages.post:reply": lambda s: later(
        s.api.chat_postMessage, channel=CHANNEL, thread_ts=s.message()["ts"], text="Done", blocks=[{"type": "divider"}]
    ),
    "slack.messages.update": lambda s: later(
        s.api.chat_update, **s.message(), text="Final", blocks=[{"type": "divider"}]
    ),
    "slack.messages.delete": lambda s: later(s.api.chat_delete, **s.message()),
    "slack.messages.schedule": lambda s: later(s.api.chat_scheduleMessage, **s.later()),
    "slack.messages.unschedule": lambda s: later(
        s.api.chat_deleteScheduledMessage,
        channel=CHANNEL,
        scheduled_message_id=s.api.chat_scheduleMessage(**s.later())["scheduled_message_id"],
    ),
    "slack.reads": lambda s: later(s.api.conversations_history, channel=CHANNEL),
}
