"""An Undo gets through a rate limit that allows fewer reads than its dry check needs."""

from tests.services.catalog.slack_mock import CHANNEL

from amends.producers import undo, workflow


def allow_one_read(slack):
    """Let Slack answer one `conversations.replies`, and limit the others."""
    reads = iter([True])

    def answer(request):
        if request.path.endswith("conversations.replies") and not next(reads, False):
            return 429, {"ok": False, "error": "ratelimited"}, {"Retry-After": "60"}
        return slack.mock(request)

    slack.front.answer = answer


def press_undo(slack, sandbox):
    allow_one_read(slack)
    refusal = undo("job").refusal
    sandbox.advance("1m")
    return refusal


def test_each_request_checks_one_more_message(slack, protected):
    before = slack.state()
    with protected(slack) as sandbox:
        with workflow("job", undo_for="24h"):
            for text in ("One", "Two", "Three"):
                slack.api.chat_postMessage(channel=CHANNEL, text=text)
        assert [press_undo(slack, sandbox) for _ in range(2)] == ["unchecked", "unchecked"]
        assert press_undo(slack, sandbox) in ("", "unfinished")
        for _ in range(6):
            allow_one_read(slack)
            sandbox.advance("1m")
        assert (slack.state(), sandbox.incidents()) == (before, [])


def test_an_update_is_restored_with_one_read_a_minute(slack, protected):
    ts = slack.message()["ts"]
    before = slack.state()
    with protected(slack) as sandbox:
        with workflow("job", undo_for="24h"):
            slack.api.chat_update(channel=CHANNEL, ts=ts, text="Changed")
        assert press_undo(slack, sandbox) in ("", "unfinished")
        for _ in range(4):
            allow_one_read(slack)
            sandbox.advance("1m")
        assert (slack.state(), sandbox.incidents()) == (before, [])


def test_a_limit_does_not_hide_a_colleagues_reply(slack, protected):
    with protected(slack) as sandbox:
        with workflow("job", undo_for="24h"):
            posts = [slack.api.chat_postMessage(channel=CHANNEL, text=text)["ts"] for text in ("One", "Two")]
        with workflow("colleague"):
            slack.api.chat_postMessage(channel=CHANNEL, thread_ts=posts[1], text="On it")
        before = slack.state()
        assert {press_undo(slack, sandbox) for _ in range(4)} - {"unchecked"} == {"changed"}
        assert slack.state() == before


def test_a_check_that_passed_before_a_limit_does_not_count_an_hour_later(slack, protected):
    with protected(slack) as sandbox:
        with workflow("job", undo_for="24h"):
            posts = [slack.api.chat_postMessage(channel=CHANNEL, text=text)["ts"] for text in ("One", "Two")]
        assert press_undo(slack, sandbox) == "unchecked"
        slack.front.answer = slack.mock
        sandbox.advance("1h")
        with workflow("colleague"):
            slack.api.chat_postMessage(channel=CHANNEL, thread_ts=posts[0], text="On it")
        before = slack.state()
        assert (undo("job").refusal, slack.state(), sandbox.incidents()) == ("changed", before, [])
