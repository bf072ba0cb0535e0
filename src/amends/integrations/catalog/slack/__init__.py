"""The ready-made contracts "slack": messages. Slack takes no idempotency key.

An operator decides on a scheduled message that is due within a minute.
"""

from __future__ import annotations

from typing import Any

from amends.integrations.catalog.entries import creation_probe, edit_handlers, python, python_undo, read_check
from amends.integrations.catalog.service import Json
from amends.integrations.catalog.slack.handlers import UNCLEAR_ERRORS
from amends.tools.contracts.ready_made import MOCK, ContractSet

URL = "https://slack.com"

_DOCS = "https://docs.slack.dev/reference/methods"
_OK = "body.ok == `true`"
_UNCLEAR = ", ".join(f"'{error}'" for error in UNCLEAR_ERRORS)
_REFUSED = f"body.ok == `false` && !contains([{_UNCLEAR}], body.error)"
_TOKEN_CHECK = read_check("slack", "/api/auth.test", passes_when=_OK)
_CHECKS = {"reachable": read_check("slack", "/api/api.test"), "credentials": _TOKEN_CHECK}
_SEEN = "the notifications, and what members have already read"

_READS = """
    api.test apps.connections.open apps.event.authorizations.list assistant.threads.setStatus auth.teams.list auth.test
    blocks.validate bookmarks.list bots.info calls.info chat.getPermalink chat.scheduledMessages.list
    conversations.history conversations.info conversations.list conversations.mark conversations.members
    conversations.open conversations.replies dnd.info dnd.teamInfo emoji.list files.getUploadURLExternal files.info
    files.list files.remote.info files.remote.list oauth.v2.access pins.list reactions.get reactions.list reminders.info
    reminders.list rtm.connect search.all search.files search.messages stars.list team.accessLogs team.billableInfo
    team.info team.integrationLogs team.preferences.list team.profile.get usergroups.list usergroups.users.list
    users.conversations users.getPresence users.identity users.info users.list users.lookupByEmail users.profile.get
"""
"""The methods that read, or whose effect needs no undo. Slack's SDK sends them all by POST."""


def _call(effect: str, method: str, request: Json, **options: Any) -> Json:
    outcomes = {"succeeded_when": _OK, "refused_when": _REFUSED}
    return {
        "effect": effect,
        "request": {"method": ["GET", "POST"], "url": f"{URL}/api/{method}", **outcomes, **request},
        "checks": {**_CHECKS, "undo_credentials": _TOKEN_CHECK} if "undo" in options else _CHECKS,
        "resources": ["input.body.channel || input.query.channel"],
        "around_waiting": "go_on",  # calls that share a channel need not rely on each other
        "settles_in": "35s",  # Slack states no limit for a request, and its SDK waits for 30 seconds
        "destroys_data": False,
        "docs": f"{_DOCS}/{method}",
        "tested_against": MOCK,
        **options,
    }


_TS = "{input.body.ts || input.query.ts}"
_MESSAGE_BEFORE = {
    "url": "{base}/api/conversations.replies",
    "query": {
        "channel": "{input.body.channel || input.query.channel}",
        "ts": _TS,
        "oldest": _TS,
        "latest": _TS,
        "inclusive": "true",
    },
    "output": "{messages: body.messages}",
    "present_when": _OK,
    "absent_when": "body.ok == `false`",  # such as a token that may write but not read
}

_CALLER = {  # Slack lists only the scheduled messages of the account that asks
    "url": "{base}/api/auth.test",
    "output": "{user_id: body.user_id}",
    "present_when": _OK,
    "absent_when": "body.ok == `false`",
}

_ENTRIES = {
    "messages.post": _call(
        "compensable",
        "chat.postMessage",
        {"key_field": f"{__name__}.handlers:mark_message"},
        **python_undo(  # without verify, so that an operator can force it with a token that cannot read
            "slack.handlers:undo_message",
            None,
            arguments={"channel": "output.channel", "ts": "output.ts"},
            idempotency="natural",
            commutes=True,
            deletes_data=True,
        ),
        residue=_SEEN,
        **creation_probe("slack.handlers:probe_message"),
    ),
    "messages.update": _call(
        "compensable",
        "chat.update",
        {"capture": _MESSAGE_BEFORE},
        residue=f'the label "edited", {_SEEN}',
        destroys_data=True,
        **edit_handlers("slack.handlers:MESSAGE", deletes_data=True),
    ),
    "messages.delete": _call(
        "irreversible", "chat.delete", {}, destroys_data=True, probe=python("slack.handlers:probe_deletion")
    ),
    "messages.schedule": _call(
        "reversible",
        "chat.scheduleMessage",
        {"capture": _CALLER},
        **python_undo("slack.handlers:undo_schedule", "slack.handlers:verify_schedule", deletes_data=True),
        probe=python("slack.handlers:probe_schedule"),
    ),
    "messages.unschedule": _call(
        "irreversible",
        "chat.deleteScheduledMessage",
        {"capture": _CALLER},
        destroys_data=True,
        probe=python("slack.handlers:probe_unscheduling"),
    ),
    "reads": {
        "effect": "read_only",
        "request": {"method": "POST", "url": [f"{URL}/api/{method}" for method in _READS.split()]},
        "docs": _DOCS,
        "tested_against": MOCK,
    },
}

CONTRACTS = ContractSet("slack", {f"slack.{name}": entry for name, entry in _ENTRIES.items()}, URL)
