"""Slack's SDK on the Slack mock."""

import slack_sdk
from slack_sdk.http_retry import ConnectionErrorRetryHandler
from slack_sdk.http_retry.builtin_interval_calculators import FixedValueRetryIntervalCalculator
from tests.differential.vendors.base import Family, HttpVendor, Selector
from tests.services.catalog import slack_mock


class Slack(HttpVendor):
    name, host, token = "slack", "slack.com", slack_mock.TOKEN
    create_double = slack_mock.Slack

    def create_clients(self, *, retries, is_colleague):
        handlers = [ConnectionErrorRetryHandler(retries, FixedValueRetryIntervalCalculator(0))] if retries else []
        token = slack_mock.OTHER_TOKEN if is_colleague else self.token
        client = slack_sdk.WebClient(token, base_url=f"{self.front.url}/api/", retry_handlers=handlers)
        return {"slack": client, "channel": slack_mock.CHANNEL}

    def read(self):
        mock = self.front.answer
        for ts, each in mock.messages.items():
            if each.get("subtype") != "tombstone":
                likes = sum(reaction["count"] for reaction in each.get("reactions", ())) or None
                yield "message", ts, {"text": each["text"], "likes": likes, "is_reply": bool(each["thread_ts"])}
        for id, each in mock.scheduled.items():
            yield "scheduled", id, {"text": each["text"]}

    @staticmethod
    def is_live(_kind, _fields):
        return True


_POST = "messages.post: slack.chat_postMessage(channel=channel, text=$text)"
_UPDATE = "messages.update: slack.chat_update(channel=channel, ts=$thread, text=$text)"
_DELETE = "messages.delete: slack.chat_delete(channel=channel, ts=$thread)"
_SCHEDULE = "messages.schedule: slack.chat_scheduleMessage(channel=channel, text=$text, post_at=4000000000)"

MESSAGES = Family(
    "messages",
    "slack",
    setup=(
        "slack.chat_postMessage(channel=channel, text='data-message')",
        "slack.chat_scheduleMessage(channel=channel, text='data-scheduled', post_at=4000000000)",
    ),
    calls=(
        _POST,
        "messages.post: slack.chat_postMessage(channel=channel, thread_ts=$thread, text=$text)",
        _UPDATE,
        "messages.update: slack.chat_update(channel=channel, ts=$message, text=$text)",
        _DELETE,
        _SCHEDULE,
        "messages.unschedule: slack.chat_deleteScheduledMessage(channel=channel, scheduled_message_id=$scheduled)",
        "reads: slack.conversations_history(channel=channel)",
    ),
    foreign=("slack.reactions_add(channel=channel, timestamp=$message, name='eyes')",),
    selectors={
        "message": Selector("message"),
        "thread": Selector("message", lambda fields: not fields["is_reply"]),
        "scheduled": Selector("scheduled"),
    },
    sources=(("slack.conversations_replies(channel=channel, ts=$thread)['messages'][0]['text']", _DELETE),),
    sinks=(_POST, _UPDATE, _SCHEDULE),
)
