"""GitHub's and Slack's undos and probes when another person, app or workflow works on the same objects."""

from contextlib import suppress

import github
import pytest
import slack_sdk
from tests.services.catalog import github_mock, slack_mock
from tests.services.catalog.actors import GITHUB_CALLS, kinds, lose, repository
from tests.services.catalog.github_mock import MAIN, NEXT, THIRD
from tests.services.catalog.slack_mock import CHANNEL

from amends.schemas.facts import StepEvent
from amends.tools.calling.exemption import exempt

pytestmark = pytest.mark.sampled

ORDER = "order-1042"


def chat(slack, token=slack_mock.OTHER_TOKEN):
    return slack_sdk.WebClient(token, base_url=f"{slack.front.url}/api/", retry_handlers=[])


def force(sandbox):
    [incident] = sandbox.incidents()
    sandbox.decide(incident, "undo-anyway")


GITHUB_WORK = {
    "issue: comment": lambda repo, made: repo.get_issue(made).create_comment("Me too"),
    "issue: edit": lambda repo, made: repo.get_issue(made).edit(body="Steps to reproduce"),
    "issue: assignee": lambda repo, made: repo.get_issue(made).edit(assignees=["bea"]),
    "issue: reference": lambda repo, made: repo.create_pull("old", "main", title="Fix", body=f"Fixes #{made}"),
    "comment: edit": lambda repo, made: repo.get_issue(1).get_comment(made).edit("Looking. It is the cache."),
    "comment: reaction": lambda repo, made: repo.get_issue(1).get_comment(made).create_reaction("+1"),
    "pull: comment": lambda repo, made: repo.get_pull(made).create_issue_comment("Why?"),
    "pull: review": lambda repo, made: repo.get_pull(made).create_review(body="Good", event="APPROVE"),
    "pull: commit": lambda repo, _: repo.get_git_ref("heads/main").edit(THIRD),
    "branch: commit": lambda repo, _: repo.get_git_ref("heads/fix").edit(THIRD),
    "branch: pull request from it": lambda repo, _: repo.create_pull("main", "fix", title="Mine"),
    "branch: pull request to it": lambda repo, _: repo.create_pull("fix", "old", title="Mine"),
    "branch: created again": lambda repo, _: (repo.get_git_ref("heads/fix").delete(), GITHUB_CALLS["branch"](repo)),
    "tag: release": lambda repo, _: repo.create_git_release("v1", "First", "Notes"),
    "tag: draft": lambda repo, _: repo.create_git_release("v1", "First", "Notes", draft=True),
    "push: review": lambda repo, _: repo.get_pull(3).create_review(body="Good", event="APPROVE"),
    "push: pull request": lambda repo, _: repo.create_pull("spare", "old", title="Mine"),
    "label: added again": lambda repo, _: (repo.get_issue(1).remove_from_labels("urgent"), GITHUB_CALLS["label"](repo)),
    "rename: edit": lambda repo, _: repo.get_issue(1).edit(title="Small leak"),
    "close: closed again": lambda repo, _: (repo.get_issue(1).edit(state="open"), GITHUB_CALLS["close"](repo)),
    "reopen: comment": lambda repo, _: repo.get_issue(2).create_comment("It is back"),
}
SLACK_WORK = {
    "reply": lambda s, ts: chat(s).chat_postMessage(channel=CHANNEL, thread_ts=ts, text="On it"),
    "reply by another workflow": lambda s, ts: s.api.chat_postMessage(channel=CHANNEL, thread_ts=ts, text="Shipped"),
    "reaction": lambda s, ts: chat(s).reactions_add(channel=CHANNEL, timestamp=ts, name="eyes"),
    "pin": lambda s, ts: chat(s).pins_add(channel=CHANNEL, timestamp=ts),
    "edit by another workflow": lambda s, ts: s.api.chat_update(channel=CHANNEL, ts=ts, text="Shipped"),
}


@pytest.mark.parametrize("case", GITHUB_WORK)
def test_what_others_have_built_on_is_kept_until_an_operator_forces_the_undo(case, hub, protected):
    theirs = repository(hub)
    with protected(hub) as sandbox:
        with sandbox.failing_workflow():
            made = GITHUB_CALLS[case.partition(":")[0]](hub.repo)
            with exempt():
                GITHUB_WORK[case](theirs, made)
            shared = hub.state()
        assert (kinds(sandbox), hub.state()) == (["changed_since"], shared)
        force(sandbox)
    assert (kinds(sandbox), sandbox.phase()) == ([], "COMPENSATED")
    assert hub.state() != shared


@pytest.mark.parametrize("case", SLACK_WORK)
def test_a_message_that_others_use_is_kept_until_an_operator_forces_the_undo(case, slack, protected):
    with protected(slack) as sandbox:
        with sandbox.failing_workflow():
            ts = slack.message()["ts"]
            with exempt():
                SLACK_WORK[case](slack, ts)
            shared = slack.state()
        assert (kinds(sandbox), slack.state()) == (["changed_since"], shared)
        force(sandbox)
    assert (kinds(sandbox), slack.mock.messages.get(ts, {}).get("subtype", "tombstone")) == ([], "tombstone")
    assert slack.state() != shared


@pytest.mark.parametrize(("event", "incidents"), [("added_to_project_v2", ["changed_since"]), ("subscribed", [])])
def test_another_accounts_event_counts_as_use_unless_it_is_known_to_be_harmless(event, incidents, hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        number = hub.issue().number
        with exempt():
            repository(hub).get_issue(number).update()  # the mock's next event is by this account
        hub.mock._log(hub.mock.issues[number], event)
    assert kinds(sandbox) == incidents


def test_an_edit_of_a_message_counts_even_if_slack_does_not_mark_it(slack, protected):
    with protected(slack) as sandbox, sandbox.failing_workflow():
        ts = slack.message()["ts"]
        slack.mock.messages[ts]["blocks"] = [{"type": "divider"}]
    assert (kinds(sandbox), ts in slack.mock.messages) == (["changed_since"], True)


def test_a_token_that_cannot_read_replies_deletes_a_message_only_when_forced(slack, protected):
    slack.mock.can_read = False
    with protected(slack) as sandbox:
        with sandbox.failing_workflow():
            slack.message()
        assert (kinds(sandbox), len(slack.mock.messages)) == (["changed_since"], 1)
        force(sandbox)
    assert (kinds(sandbox), slack.mock.messages) == ([], {})


@pytest.mark.parametrize(
    ("agent", "compensator"),
    [(github_mock.TOKEN,) * 2, (github_mock.APP_TOKEN,) * 2, (github_mock.APP_TOKEN, github_mock.TOKEN)],
)
def test_the_workflows_own_later_steps_on_github_are_not_the_work_of_others(agent, compensator, hub, protected):
    repo, before = repository(hub, agent), hub.state()
    with protected(hub, token=compensator) as sandbox, sandbox.failing_workflow():
        issue = repo.create_issue("Crash", labels=["bug"])
        issue.create_comment("Looking").edit("Found it")
        issue.add_to_labels("urgent")
        issue.edit(title="Crash on start", assignees=["agent"])
        branch = repo.create_git_ref("refs/heads/fix", MAIN)
        branch.edit(NEXT)
        pull = repo.create_pull("main", "fix", title="Fix", body=f"Fixes #{issue.number}")
        branch.edit(THIRD)
        pull.edit(title="Fix the crash")
        pull.create_issue_comment("Please review")
        issue.edit(state="closed", state_reason="completed")
    assert (kinds(sandbox), hub.state()) == ([], before)


@pytest.mark.parametrize("channel", [CHANNEL, "#general"])
def test_the_workflows_own_later_steps_on_slack_are_not_the_work_of_others(channel, slack, protected):
    with protected(slack) as sandbox, sandbox.failing_workflow():
        ts = slack.api.chat_postMessage(channel=channel, text="R&D: https://example.com/x")["ts"]
        slack.api.chat_postMessage(channel=CHANNEL, thread_ts=ts, text="Step 1")
        slack.api.chat_update(channel=CHANNEL, ts=ts, text="Done", attachments=[{"text": "Log"}])
    assert (kinds(sandbox), slack.mock.messages) == ([], {})


def test_unrelated_work_of_others_does_not_stop_a_rollback(hub, protected):
    theirs = repository(hub).get_issue(1)
    with protected(hub) as sandbox, sandbox.failing_workflow():
        for name in ("comment", "label", "rename"):
            GITHUB_CALLS[name](hub.repo)
        with exempt():
            theirs.create_comment("Me too")
            theirs.add_to_labels("triaged")
    theirs.update()
    assert (kinds(sandbox), theirs.title, [each.name for each in theirs.labels]) == ([], "Leak", ["bug", "triaged"])
    assert [each.body for each in theirs.get_comments()] == ["Me too"]


def test_an_issue_that_someone_has_closed_keeps_its_reason(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        number = hub.issue().number
        with exempt():
            repository(hub).get_issue(number).edit(state="closed", state_reason="completed")
    assert (kinds(sandbox), hub.mock.issues[number]["state_reason"]) == ([], "completed")


def test_a_changed_reason_for_closing_is_restored(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        hub.repo.get_issue(2).edit(state="closed", state_reason="not_planned")
    assert (kinds(sandbox), hub.mock.issues[2]["state_reason"]) == ([], "completed")


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("call", ["label", "rename", "close", "push"])
def test_a_change_that_was_already_there_is_not_undone(call, lost, hub, protected):
    GITHUB_CALLS[call](repository(hub))
    before = hub.state()
    with protected(hub) as sandbox, sandbox.failing_workflow(), suppress(OSError if lost else ()):
        hub.front.lose = lost
        GITHUB_CALLS[call](hub.repo)
    assert (kinds(sandbox), hub.state()) == ([], before)


@pytest.mark.parametrize(
    ("call", "token"),
    [(call, github_mock.OTHER_TOKEN) for call in GITHUB_CALLS]
    + [(call, github_mock.TOKEN) for call in ("issue", "comment", "pull", "branch")],
)
def test_an_equal_call_of_another_actor_is_not_taken_for_a_lost_request(call, token, hub, protected):
    theirs = repository(hub, token)
    with protected(hub) as sandbox, sandbox.failing_workflow():
        lose(hub, "request", lambda: GITHUB_CALLS[call](hub.repo))
        with exempt():
            GITHUB_CALLS[call](theirs)
        shared = hub.state()
    assert hub.state() == shared
    assert kinds(sandbox) in (["unknown"], ["undo_withheld"])


@pytest.mark.parametrize("token", [slack_mock.TOKEN, slack_mock.OTHER_TOKEN, slack_mock.OTHER_BOT_TOKEN])
def test_an_equal_message_of_another_actor_is_not_taken_for_a_lost_request(token, slack, protected):
    with protected(slack) as sandbox, sandbox.failing_workflow():
        lose(slack, "request", slack.message)
        with exempt():
            chat(slack, token).chat_postMessage(channel=CHANNEL, text="Draft")
    assert len(slack.mock.messages) == 1
    assert kinds(sandbox) == ["undo_withheld" if token == slack_mock.TOKEN else "unknown"]


NAMING = {
    "github issue": lambda hub, text: hub.repo.create_issue("Crash", text),
    "github comment": lambda hub, text: hub.repo.get_issue(1).create_comment(text),
    "github pull": lambda hub, text: hub.repo.create_pull("old", "main", title=text),
    "github branch": lambda hub, text: hub.repo.create_git_ref(f"refs/heads/{text.replace(' ', '/')}", MAIN),
    "slack message": lambda slack, text: slack.api.chat_postMessage(channel=CHANNEL, text=text),
    "slack scheduled": lambda slack, text: slack.api.chat_scheduleMessage(**{**slack.later(), "text": text}),
}


@pytest.mark.parametrize(("case", "id"), [*((case, ORDER) for case in NAMING), ("slack scheduled", f"{ORDER}7")])
def test_a_lost_answer_needs_no_operator_if_the_text_names_the_workflow(case, id, request, protected):
    service = request.getfixturevalue("hub" if case.startswith("github") else "slack")
    before = service.state()
    with protected(service) as sandbox, sandbox.failing_workflow(ORDER):
        lose(service, "answer", lambda: NAMING[case](service, f"For {id}"))
    assert (kinds(sandbox), service.state() == before) == (([], True) if id == ORDER else (["undo_withheld"], False))


def test_work_that_a_probe_finds_on_an_issue_is_not_taken_for_the_calls(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow(ORDER):
        lose(hub, "answer", lambda: hub.repo.create_issue(ORDER))
        with exempt():
            repository(hub).get_issue(4).edit(assignees=["bea"])
    assert (kinds(sandbox), hub.mock.issues[4]["state"]) == (["changed_since"], "open")


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("call", ["issue", "comment", "pull", "branch"])
def test_a_token_that_cannot_see_the_repository_concludes_nothing(call, lost, hub, protected):
    with protected(hub, token=github_mock.OUTSIDER_TOKEN) as sandbox, sandbox.failing_workflow(), suppress(OSError):
        hub.front.lose = lost
        GITHUB_CALLS[call](hub.repo)
    assert kinds(sandbox) == ["unknown" if lost else "undo_failed"]


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("token", [slack_mock.OTHER_BOT_TOKEN, slack_mock.OUTSIDER_TOKEN])
@pytest.mark.parametrize("case", ["slack message", "slack scheduled"])
def test_another_apps_or_workspaces_token_concludes_nothing(case, token, lost, slack, protected):
    with protected(slack, token=token) as sandbox, sandbox.failing_workflow(), suppress(OSError):
        slack.front.lose = lost
        NAMING[case](slack, "Hello")
    is_found_by_its_mark = (case, token) == ("slack message", slack_mock.OTHER_BOT_TOKEN)
    assert kinds(sandbox) == ["unknown" if lost and not is_found_by_its_mark else "undo_failed"]


def test_a_merge_by_someone_else_is_not_credited_to_a_lost_request(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        lose(hub, "request", hub.repo.get_pull(3).merge)
        with exempt():
            repository(hub).get_pull(3).merge()
    assert kinds(sandbox) == ["unknown"]


@pytest.mark.parametrize(("name", "sdk_timeout_s"), [("hub", github.Consts.DEFAULT_TIMEOUT), ("slack", 30)])
def test_no_absence_counts_while_the_sdk_would_still_wait(name, sdk_timeout_s, request, protected):
    service = request.getfixturevalue(name)
    answer, probed_at_ms = service.front.answer, []
    with protected(service) as sandbox, sandbox.failing_workflow():
        lose(service, "request", service.issue if name == "hub" else service.message)
        lost_at_ms = sandbox.now_ms
        service.front.answer = lambda each: (probed_at_ms.append(sandbox.now_ms), answer(each))[1]
    assert (kinds(sandbox), probed_at_ms[-1] - lost_at_ms >= sdk_timeout_s * 1_000) == ([], True)


def test_the_copy_of_a_deleted_comment_is_kept(hub, protected):
    original = repository(hub).get_issue(1).create_comment("The only notes")
    with protected(hub) as sandbox, sandbox.failing_workflow():
        hub.repo.get_issue(2).create_comment(original.body)
        hub.repo.get_issue(1).get_comment(original.id).delete()
    assert [each["body"] for each in hub.mock.comments.values()] == ["The only notes"]
    assert "irreversible" in kinds(sandbox)


def test_the_copy_of_a_deleted_message_is_kept(slack, protected):
    original = slack.message()
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.message()
        slack.api.chat_delete(**original)
    assert [each["text"] for each in slack.mock.messages.values()] == ["Draft"]
    assert "irreversible" in kinds(sandbox)


def test_a_merge_destroys_nothing_so_an_earlier_comment_is_deleted(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        GITHUB_CALLS["comment"](hub.repo)
        hub.repo.get_pull(3).merge()
    assert (kinds(sandbox), hub.mock.comments) == (["irreversible"], {})


def test_only_a_forced_push_destroys_data(hub, protected):
    branch = hub.repo.get_git_ref("heads/spare")
    with protected(hub) as sandbox, sandbox.failing_workflow():
        branch.edit(NEXT)
        branch.edit(THIRD, force=True)
    started = [each for each in sandbox.events() if isinstance(each, StepEvent) and each.status == "STARTED"]
    assert [each.destroys for each in started] == [False, True]
    assert (kinds(sandbox), hub.mock.refs["heads/spare"]) == ([], MAIN)
