"""GitHub's and Slack's contracts beyond do, undo and compare: doubtful probes, refusals and other writers."""

from contextlib import suppress

import github
import pytest
import requests
from slack_sdk import WebClient
from slack_sdk.errors import SlackApiError
from tests.services.catalog.github_mock import MAIN, NEXT
from tests.services.catalog.slack_mock import CHANNEL

from amends.producers import workflow
from amends.tools.calling.exemption import exempt


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def test_a_whole_change_is_undone_in_order(vendor, protected):
    hub = vendor("github")
    issue, before = hub.issue(), hub.state()
    with protected(hub) as sandbox, sandbox.failing_workflow():
        hub.repo.create_git_ref("refs/heads/fix", MAIN).edit(NEXT)
        hub.repo.create_pull("main", "fix", title="Fix").create_issue_comment("Please review")
        for title in ("One", "Two", "Three"):
            issue.edit(title=title)
    assert (kinds(sandbox), hub.state()) == ([], before)


@pytest.mark.parametrize(("ago", "expected"), [(60, ["unknown"]), (3600, [])])
def test_an_earlier_equal_comment_is_never_deleted(ago, expected, vendor, protected):
    hub = vendor("github")
    hub.mock.ago = ago
    issue = hub.issue()
    issue.create_comment("Done")
    with protected(hub) as sandbox, sandbox.failing_workflow(), suppress(requests.ConnectionError):
        hub.front.lose = "request"
        issue.create_comment("Done")
    assert (kinds(sandbox), len(hub.mock.comments)) == (expected, 1)


def test_a_lost_refusal_does_not_delete_an_older_branch(vendor, protected):
    hub = vendor("github")
    hub.mock.ago = 3600
    hub.repo.create_git_ref("refs/heads/fix", MAIN)
    with protected(hub) as sandbox, sandbox.failing_workflow(), suppress(requests.ConnectionError):
        hub.front.lose = "answer"
        hub.repo.create_git_ref("refs/heads/fix", MAIN)
    assert (kinds(sandbox), hub.mock.refs["heads/fix"]) == (["unknown"], MAIN)


def test_a_branch_that_has_moved_and_a_merged_pull_request_need_an_operator(vendor, protected):
    hub = vendor("github")
    with protected(hub) as sandbox, sandbox.failing_workflow():
        branch, pull = hub.repo.create_git_ref("refs/heads/fix", MAIN), hub.pull()
        with exempt():
            branch.edit(NEXT)
            pull.merge()
    assert (sorted(kinds(sandbox)), hub.mock.refs["heads/fix"]) == (["changed_since", "undo_failed"], NEXT)


def test_a_conflict_names_the_fields_that_still_hold_the_calls_values(vendor, protected):
    hub = vendor("github")
    issue = hub.issue()
    with protected(hub) as sandbox, sandbox.failing_workflow():
        issue.edit(title="ours", body="ours")
        with exempt():
            issue.edit(title="theirs")
    [incident] = sandbox.incidents()
    assert "The call's value is still in body." in incident.detail


def test_a_404_for_a_token_without_access_does_not_count_as_deleted(vendor, protected):
    hub = vendor("github")
    issue = hub.issue()
    with protected(hub, token="another") as sandbox, sandbox.failing_workflow():
        issue.create_comment("Done")
    assert (kinds(sandbox), len(hub.mock.comments)) == (["undo_failed"], 1)


def test_ok_false_is_a_refusal(vendor, protected):
    slack = vendor("slack")
    with protected(slack) as sandbox, sandbox.failing_workflow(), pytest.raises(SlackApiError):
        slack.api.chat_postMessage(channel="C999", text="Hello")
    assert (kinds(sandbox), len(slack.front.requests)) == ([], 1)


def test_a_message_posted_despite_an_internal_error_is_deleted(vendor, protected):
    slack = vendor("slack")
    slack.mock.error_after_posting = "internal_error"
    with protected(slack) as sandbox, sandbox.failing_workflow("order-1042"), pytest.raises(SlackApiError):
        slack.api.chat_postMessage(channel=CHANNEL, text="Shipped order-1042")
    assert (kinds(sandbox), slack.mock.messages, sandbox.undone("order-1042")) == ([], {}, ["slack.messages.post"])


@pytest.mark.parametrize(("channel", "can_read"), [("#general", True), (CHANNEL, False)])
def test_a_probe_that_cannot_see_the_channel_does_not_say_absent(channel, can_read, vendor, protected):
    slack = vendor("slack")
    slack.mock.can_read = can_read
    with protected(slack) as sandbox, sandbox.failing_workflow(), suppress(ConnectionError):
        slack.front.lose = "answer"
        slack.api.chat_postMessage(channel=channel, text="Hello")
    assert kinds(sandbox) == ["unknown"]


def test_an_update_without_the_history_scope_works_but_its_undo_needs_an_operator(vendor, protected):
    slack = vendor("slack")
    message, slack.mock.can_read = slack.message(), False
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.api.chat_update(**message, text="Final")
    assert (kinds(sandbox), slack.mock.messages[message["ts"]]["text"]) == (["undo_failed"], "Final")


def test_a_scheduled_message_that_was_posted_needs_an_operator(vendor, protected):
    slack = vendor("slack")
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.api.chat_scheduleMessage(**{**slack.later(), "post_at": 1_700_000_000})
        slack.mock.scheduled.clear()
    assert kinds(sandbox) == ["undo_failed"]


def test_an_undo_that_slack_refuses_is_not_counted_as_done(vendor, protected):
    slack = vendor("slack")
    with protected(slack, token="another") as sandbox, sandbox.failing_workflow():
        slack.message()
    assert (kinds(sandbox), len(slack.mock.messages)) == (["undo_failed"], 1)


@pytest.mark.parametrize("lost", ["answer", "request"])
def test_the_default_retry_of_slacks_sdk_leaves_no_message(lost, vendor, protected):
    slack = vendor("slack")
    text = "Shipped order-1042" if lost == "answer" else "Hello"  # only the id shows whose the first message is
    with protected(slack) as sandbox, sandbox.failing_workflow("order-1042"):
        slack.front.lose = lost
        WebClient(slack.token, base_url=f"{slack.front.url}/api/").chat_postMessage(channel=CHANNEL, text=text)
    assert (kinds(sandbox), slack.mock.messages) == ([], {})


@pytest.mark.parametrize("lost", ["answer", "request"])
def test_a_second_issue_from_the_default_retry_of_pygithub_is_reported(lost, vendor, protected):
    hub = vendor("github")
    repo = github.Github(base_url=hub.front.url, auth=github.Auth.Token(hub.token)).get_repo("acme/shop")
    with protected(hub) as sandbox, sandbox.failing_workflow():
        hub.front.lose = lost
        repo.create_issue("Crash")
    left = [each["state"] for each in hub.mock.issues.values()]
    assert (kinds(sandbox), left) == (
        (["duplicate_effect"], ["open", "closed"]) if lost == "answer" else ([], ["closed"])
    )


@pytest.mark.parametrize(
    ("options", "incidents"), [({}, []), ({"metadata": {"event_type": "own", "event_payload": {}}}, ["undo_withheld"])]
)
def test_a_lost_post_is_known_by_its_mark_unless_it_has_metadata_of_its_own(options, incidents, vendor, protected):
    slack = vendor("slack")
    with protected(slack) as sandbox, sandbox.failing_workflow(), suppress(ConnectionError):
        slack.front.lose = "answer"
        slack.api.chat_postMessage(channel=CHANNEL, text="Hello", **options)
    left = [each["metadata"]["event_type"] for each in slack.mock.messages.values()]
    assert (kinds(sandbox), left) == (incidents, ["own"] * len(incidents))


@pytest.mark.parametrize("text", ["Hello", "Shipped order-76 and order-77"])
def test_a_lost_post_is_not_confused_with_an_equal_one_that_has_another_mark(text, vendor, protected):
    slack = vendor("slack")
    with protected(slack) as sandbox:
        with workflow("order-76"):
            theirs = slack.api.chat_postMessage(channel=CHANNEL, text=text)["ts"]
        with sandbox.failing_workflow("order-77"), suppress(ConnectionError):
            slack.front.lose = "request"
            slack.api.chat_postMessage(channel=CHANNEL, text=text)
    assert (kinds(sandbox), list(slack.mock.messages)) == ([], [theirs])


def test_an_attachment_that_slack_has_normalised_is_no_edit(vendor, protected):
    slack = vendor("slack")
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.api.chat_postMessage(channel=CHANNEL, text="Hello", attachments=[{"color": "#36a64f", "text": "Paid"}])
    assert (kinds(sandbox), slack.mock.messages) == ([], {})
