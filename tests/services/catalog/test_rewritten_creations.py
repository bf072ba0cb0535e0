"""A call's response is lost, and another writer changes what it created before the probe looks for it."""

import pytest
from tests.services.catalog import github_mock
from tests.services.catalog.actors import CARD, GITHUB_CALLS, PAID, kinds, lose, repository
from tests.services.catalog.slack_mock import CHANNEL

from amends.tools.calling.exemption import exempt

REWRITES = {
    "issue: body": lambda repo: repo.get_issue(4).edit(body="Theirs"),
    "issue: title": lambda repo: repo.get_issue(4).edit(title="Theirs"),
    "pull: body": lambda repo: repo.get_pull(4).edit(body="Theirs"),
    "comment: body": lambda repo: repo.get_issue(1).get_comments()[0].edit("Theirs"),
}


@pytest.mark.parametrize("case", REWRITES)
def test_an_object_rewritten_in_the_second_of_its_creation_is_reported(case, hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        lose(hub, "answer", lambda: GITHUB_CALLS[case.partition(":")[0]](hub.repo))
        with exempt():
            REWRITES[case](repository(hub))
        for each in (*hub.mock.issues.values(), *hub.mock.comments.values()):
            each["updated_at"] = each["created_at"]
        shared = hub.state()
    assert (kinds(sandbox), hub.state()) == (["unknown"], shared)


def test_comments_that_cannot_be_the_calls_leave_a_lost_request_absent(hub, protected):
    issue, hub.mock.ago = hub.repo.get_issue(1), 10
    issue.create_comment("Older")
    hub.mock.ago = 0
    with protected(hub) as sandbox, sandbox.failing_workflow():
        issue.create_comment("Started")
        lose(hub, "request", lambda: issue.create_comment("Done"))
        with exempt():
            repository(hub).get_issue(1).create_comment("Theirs")
    assert (kinds(sandbox), [each["body"] for each in hub.mock.comments.values()]) == ([], ["Older", "Theirs"])


def test_an_issue_with_another_title_leaves_a_lost_request_absent(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        lose(hub, "request", lambda: GITHUB_CALLS["issue"](hub.repo))
        with exempt():
            repository(hub, github_mock.TOKEN).create_issue("Of another workflow")
        shared = hub.state()
    assert (kinds(sandbox), hub.state()) == ([], shared)


def test_a_rewritten_message_is_reported(slack, protected):
    with protected(slack) as sandbox, sandbox.failing_workflow():
        lose(slack, "answer", slack.message)
        [ts] = slack.mock.messages
        with exempt():
            slack.api.chat_update(channel=CHANNEL, ts=ts, text="Theirs")
    assert (kinds(sandbox), slack.mock.messages[ts]["text"]) == (["unknown"], "Theirs")


@pytest.mark.parametrize("kind", ["customers", "payment_intents", "subscriptions"])
def test_an_object_whose_metadata_was_cleared_is_reported(kind, shop, protected):
    parameters = shop.subscribing() if kind == "subscriptions" else PAID if kind == "payment_intents" else {}
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("answer", getattr(shop.api, kind).create, parameters)
        [made] = shop.all(kind)
        shop.other(f"{kind}/{made['id']}", metadata="")
        shared = shop.all(kind)
    assert (kinds(sandbox), shop.all(kind)) == (["unknown"], shared)


def test_a_payment_intent_that_was_given_to_another_customer_is_reported(shop, protected):
    ours, theirs = shop.other("customers"), shop.other("customers")
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("answer", shop.api.payment_intents.create, {**CARD, "customer": ours})
        [made] = shop.all("payment_intents")
        shop.other(f"payment_intents/{made['id']}", customer=theirs)
    assert (kinds(sandbox), shop.get(made["id"])["status"]) == (["unknown"], made["status"])


def test_another_callers_object_without_a_key_leaves_a_lost_request_absent(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("request", shop.api.customers.create)
        theirs = shop.other("customers")
    assert (kinds(sandbox), [each["id"] for each in shop.all("customers")]) == ([], [theirs])
