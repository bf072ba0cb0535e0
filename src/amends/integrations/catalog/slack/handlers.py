"""The Python handlers of Slack's messages. Slack reports most errors with status 200 and `ok: false`.

- A posted message is deleted. If it has replies, reactions, a pin or someone else's edit, an operator decides. Earlier
  steps in the same channel wait for that decision.
  Link previews and a message's `metadata` do not count as edits.
- An updated message gets its text, blocks and attachments back.
- A scheduled message is deleted. From a minute before it is due, that needs an operator.

If a bot posts a message as JSON and without `metadata`, amends adds metadata of the type `amends_call`, which members
do not see. By that, a probe knows the message after a lost response.

A response with `ok: false` is a refusal, except for errors such as `internal_error`, after which the outcome is
unknown. A probe needs the channel's id rather than its name. The contract `slack.reads` lets the methods that read
pass, because `slack_sdk` sends them by POST.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Mapping
from typing import Any

from amends.integrations.catalog.creations import Candidate, judge_candidates, search_from
from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.service import (
    Json,
    NeedsOperatorError,
    NoEffectError,
    Service,
    UnclearError,
    recorded_output,
    sent_fields,
    without_secrets,
)
from amends.integrations.outgoing.bodies import media_type, parse_request_body
from amends.schemas.payload.codec import contains_not_kept
from amends.tools.answers import Absent, AlreadyUndone, InUse, Present, StillThere, Undone, Unknown
from amends.tools.runner import current_step, leave_to_operator, read_dry_check
from amends.tools.step import Step

SLACK = Service("slack")

UNCLEAR_ERRORS = ("internal_error", "fatal_error", "request_timeout", "service_unavailable")
"""The errors after which a part of the call may have succeeded. Any other error is a refusal."""

PAGE_SIZE = 50
PAGES_MAX = 20

_CONTENT = ("text", "blocks", "attachments")
_PREVIEW_FIELDS = {"from_url", "original_url", "app_unfurl_url"}
_CANNOT_READ = ("missing_scope", "not_in_channel", "not_allowed_token_type")
_OTHER_ACCOUNT = (
    "the compensator's token may be of another account than the call's, whose scheduled messages it cannot see"
)
_CHANNEL_ID = re.compile(r"[CDG][A-Z0-9]+")
_REWRITTEN = re.compile(r"[<>&@#:]|\w\.\w|[^\x00-\u1fff]")  # Slack rewrites links, mentions, markup and emoji
_TEXT_MAX = 4_000  # Slack splits or truncates a longer text


class SlackRefusedError(NoEffectError):
    """Slack answered `ok: false` with the error `code`."""

    def __init__(self, method: str, code: str) -> None:
        super().__init__(f"{method} got the error {code:.60}")
        self.code = code


def _checked(method: str, body: Json) -> Json:
    if body.get("ok") is True:
        return body
    code = str(body.get("error") or "")
    if not code or code in UNCLEAR_ERRORS:
        raise UnclearError(f"{method} got the error {code or '(none)'}")
    raise SlackRefusedError(method, code)


def _list_all(method: str, key: str, query: Mapping[str, Any]) -> Iterator[Json]:
    cursor = None
    for _ in range(PAGES_MAX):
        page = _checked(method, SLACK.get(f"/api/{method}", {**query, "limit": PAGE_SIZE, "cursor": cursor}))
        yield from page[key]
        cursor = (page.get("response_metadata") or {}).get("next_cursor")
        if not cursor and not page.get("has_more") and not page.get("is_limited"):
            return
        if not cursor:
            break
    raise UnclearError(f"{method} does not give the whole list")


def _find_message(channel: str, ts: str) -> Json | None:
    """Return a message, or None if it is gone. Unlike the history, `conversations.replies` also finds a reply."""
    query = {"channel": channel, "ts": ts, "oldest": ts, "latest": ts, "inclusive": True}
    try:
        found = [each for each in _list_all("conversations.replies", "messages", query) if each["ts"] == ts]
    except SlackRefusedError as error:
        if error.code not in ("thread_not_found", "message_not_found"):
            raise
        return None
    return found[0] if found and found[0].get("subtype") != "tombstone" else None


def _parsed(value: Any) -> Any:
    """Return blocks or attachments, which a request may give as JSON text."""
    return (json.loads(value) if isinstance(value, str) and value else value) or []


def _includes(held: Any, sent: Any) -> bool:
    """Return whether Slack's copy of some blocks has all that was sent. Slack adds ids and defaults to them."""
    if isinstance(held, dict) and isinstance(sent, dict):
        return all(_includes(held.get(name), part) for name, part in sent.items())
    if isinstance(held, list) and isinstance(sent, list):
        return len(held) == len(sent) and all(map(_includes, held, sent))
    return bool(held == sent)


def _has_content(message: Json, sent: Json) -> bool | None:
    """Return whether a message has the content that was sent, or None if Slack's rewriting could explain a mismatch."""
    if contains_not_kept([sent.get(name) for name in _CONTENT]):
        return None
    text = str(sent.get("text") or "").strip()
    held = str(message.get("text") or "").strip()
    layout = [name for name in _CONTENT[1:] if _parsed(sent.get(name))]
    is_text_equal = not text or _plain(held) == _plain(text)
    if (text or layout) and is_text_equal and all(_includes(message.get(n), _parsed(sent[n])) for n in layout):
        return True
    is_literal = len(text) < _TEXT_MAX and not _REWRITTEN.search(text)
    return False if not is_text_equal and is_literal and "edited" not in message else None


def _plain(text: str) -> str:
    unlinked = re.sub(r"<(https?://[^|>]+)>|<(?:https?://|mailto:)[^|>]+\|([^>]+)>", r"\1\2", text)
    return unlinked.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")


def mark_message(headers: Mapping[str, str], body: bytes | None, key: str) -> bytes | None:
    """Return the body of a post with the call's key in its metadata. Slack may refuse metadata from other than bots."""
    fields = parse_request_body(headers, body) if media_type(headers) == "application/json" else None
    if not isinstance(fields, dict) or "metadata" in fields or "xoxb-" not in headers.get("authorization", ""):
        return None
    return json.dumps({**fields, "metadata": _build_mark(key)}).encode()


def _build_mark(key: str) -> Json:
    return {"event_type": "amends_call", "event_payload": {"key": key}}


def _has_other_mark(message: Json, key: str) -> bool:
    match message.get("metadata"):
        case {"event_type": "amends_call", "event_payload": {"key": str(found)}}:
            return found != key
    return False


def probe_message(step: Step) -> Present | Absent | Unknown:
    """Find the message that the call posted."""
    sent = sent_fields(step)
    channel = sent["channel"]
    thread = sent.get("thread_ts")
    if not _CHANNEL_ID.fullmatch(channel):
        return Unknown("the call names its channel, and Slack shows a history only by the channel's id")
    query = {"channel": channel, "oldest": search_from(step), "ts": thread, "include_all_metadata": True}
    messages = list(_list_all("conversations.replies" if thread else "conversations.history", "messages", query))
    marked = [each for each in messages if each.get("metadata") == _build_mark(step.key)]
    if len(marked) == 1 and _has_content(marked[0], sent) is not False and "edited" not in marked[0]:
        output = {"ok": True, "channel": channel, "ts": marked[0]["ts"], "message": marked[0]}
        return Present(without_secrets(output), evidence=f"the message has the call's key {step.key} in its metadata")
    me = _checked("auth.test", SLACK.get("/api/auth.test"))
    candidates = []
    for message in messages:
        if "metadata" not in sent and _has_other_mark(message, step.key):  # a caller's metadata may be a copied mark
            continue
        is_equal = _has_content(message, sent)
        is_mine = any(
            me.get(f"{name}_id") == message.get(key, "") for name, key in (("user", "user"), ("bot", "bot_id"))
        )
        # The agent may have had another token. Slack marks with `bot_id` what any app posts.
        if message["ts"] != thread and (is_mine or is_equal or (is_equal is None and "bot_id" in message)):
            output = {"ok": True, "channel": channel, "ts": message["ts"], "message": message}
            candidates.append(Candidate(output, is_equal if is_mine else None, float(message["ts"])))
    return judge_candidates(step, candidates, [sent.get(name) for name in _CONTENT])


def _content_of(message: Json) -> Json:
    """Return a message's text and blocks. Slack derives a `rich_text` block from a text, with a new id each time."""
    blocks = message.get("blocks") or []
    if [each.get("type") for each in blocks] == ["rich_text"]:
        blocks = [{name: value for name, value in blocks[0].items() if name != "block_id"}]
    return {"text": message.get("text") or "", "blocks": blocks}


def _find_work(step: Step, message: Json) -> str | None:
    """Return which work of others would be deleted or orphaned with a message, or None.

    The workflow's own replies are gone by now, or a dry check counts them. Other workflows use the same account, so it
    is not exempt.
    """
    count = (message.get("reply_count") or 0) - read_dry_check().own_references
    if count > 0:
        return f"its thread has {count} reply(s)"
    if message.get("reactions"):
        return "it has reactions"
    if message.get("pinned_to"):
        return "it is pinned"
    posted = step.output.get("message") if isinstance(step.output, dict) else None
    if "edited" not in message and (not posted or contains_not_kept(posted)):  # an update of blocks may not set it
        return None
    is_same = posted and _content_of(posted) == _content_of(message)
    if is_same and _includes(_list_attachments(message), _list_attachments(posted or {})):
        return None
    return "it has been edited since the call"


def _list_attachments(message: Json) -> list[Json]:
    """Return a message's attachments without the link previews, which Slack and its apps add."""
    return [each for each in message.get("attachments") or () if not each.keys() & _PREVIEW_FIELDS]


def undo_message(step: Step, channel: str, ts: str) -> AlreadyUndone | InUse | None:
    """Delete the message that the call posted, unless others have replied to it, reacted to it or edited it."""
    if not current_step().forced:
        try:
            message = _find_message(channel, ts)
        except SlackRefusedError as error:
            if error.code not in _CANNOT_READ:
                raise
            return leave_to_operator(
                f"the message was kept, because the token cannot read whether others have replied ({error.code}). Give "
                "the app a history scope and add it to the channel, then retry"
            )
        if message is None:
            return AlreadyUndone("the message is gone")
        if work := _find_work(step, message):
            return InUse(f"the message was kept, because {work}")
    try:
        _checked("chat.delete", SLACK.send_json("POST", "/api/chat.delete", {"channel": channel, "ts": ts}))
    except SlackRefusedError as error:
        if error.code != "message_not_found":
            raise
    return None


def probe_deletion(step: Step) -> Present | Absent:
    """Check whether the message is gone."""
    sent = sent_fields(step)
    if _find_message(sent["channel"], sent["ts"]) is not None:
        return Absent("the message exists")
    return Present({"ok": True, "channel": sent["channel"], "ts": sent["ts"]}, evidence="the message is gone")


class MessageEdit(Edit):
    """Restores a message's content. An object here is a response of `chat.update`, with the message inside."""

    def read(self, step: Step) -> Json:
        sent = sent_fields(step)
        message = _find_message(sent["channel"], sent["ts"])
        return {"ok": True, "channel": sent["channel"], "ts": sent["ts"], "message": message}

    def before_image(self, step: Step) -> Json:
        messages = super().before_image(step).get("messages") or ()
        found = [each for each in messages if each.get("ts") == sent_fields(step)["ts"]]
        if not found:
            raise NeedsOperatorError("the message could not be read before the call, so its previous text is unknown")
        return {"message": found[0]}

    def fields(self, step: Step, found: Json) -> Json:
        message = found.get("message") or {}
        if sent_fields(step).get("attachments") is None:  # Slack keeps them then, and adds link previews by itself
            return _content_of(message)
        return {**_content_of(message), "attachments": message.get("attachments") or []}

    def is_applied(self, step: Step, fields: Json) -> bool:
        return _has_content(fields, sent_fields(step)) is True

    def write(self, step: Step, previous: Json, current: Json) -> None:
        sent = sent_fields(step)
        content = {"channel": sent["channel"], "ts": sent["ts"], **current, **previous}
        _checked("chat.update", SLACK.send_json("POST", "/api/chat.update", content))

    def lasting(self, step: Step) -> list[str]:
        return [name for name in ("file_ids", "metadata", "reply_broadcast") if sent_fields(step).get(name)]

    def matters(self, field: str, found: Json) -> bool:
        return found["message"] is not None


MESSAGE = MessageEdit()


def _scheduled(channel: str) -> list[Json]:
    return list(_list_all("chat.scheduledMessages.list", "scheduled_messages", {"channel": channel}))


def _caller(step: Step) -> str | None:
    """Return the account that made the call, if it is known. Release 0.3.0 recorded it only in the response."""
    captured, output = (each if isinstance(each, dict) else {} for each in (step.captured, step.output))
    caller: str | None = captured.get("user_id") or (output.get("message") or {}).get("user")
    return caller


def _is_other_account(step: Step) -> bool:
    """Return whether the compensator has another account than the call, and so cannot see what that scheduled."""
    return _caller(step) not in (None, _checked("auth.test", SLACK.get("/api/auth.test")).get("user_id"))


def _is_due(post_at: Any) -> bool:
    return time.time() >= float(post_at)


def probe_schedule(step: Step) -> Present | Absent | Unknown:
    """Find the message that the call scheduled."""
    sent = sent_fields(step)
    if not _CHANNEL_ID.fullmatch(sent["channel"]):
        return Unknown("the call names its channel, and Slack lists scheduled messages only by the channel's id")
    candidates = [
        Candidate(
            {"ok": True, "channel": sent["channel"], "scheduled_message_id": each["id"], "post_at": each["post_at"]},
            _has_content(each, {"text": sent.get("text")}),
            None,  # the time for which it is scheduled tells more than the time of its creation
        )
        for each in _scheduled(sent["channel"])
        if int(each["post_at"]) == int(float(sent["post_at"]))
    ]
    answer = judge_candidates(step, candidates, sent.get("text"))
    if _is_other_account(step) or (isinstance(answer, Absent) and _caller(step) is None):
        return Unknown(_OTHER_ACCOUNT)
    is_too_late = isinstance(answer, Absent) and _is_due(sent["post_at"])
    return Unknown("the message is not scheduled, but may have been posted") if is_too_late else answer


def undo_schedule(step: Step) -> None:
    """Delete the scheduled message, if it has not been posted."""
    output = recorded_output(step)
    fields = {"channel": output["channel"], "scheduled_message_id": output["scheduled_message_id"]}
    try:
        _checked("chat.deleteScheduledMessage", SLACK.send_json("POST", "/api/chat.deleteScheduledMessage", fields))
    except SlackRefusedError as error:
        if error.code != "invalid_scheduled_message_id":
            raise
        if _is_other_account(step):
            raise NeedsOperatorError(_OTHER_ACCOUNT) from None
        if not isinstance(verify_schedule(step), Undone):
            raise NeedsOperatorError("the message has been posted, or will be within a minute") from None


def verify_schedule(step: Step) -> Undone | StillThere | Unknown:
    """Check that the message is no longer scheduled, and was not posted."""
    output = recorded_output(step)
    if any(each["id"] == output["scheduled_message_id"] for each in _scheduled(output["channel"])):
        return StillThere("the message is scheduled")
    if _is_other_account(step):
        return Unknown(_OTHER_ACCOUNT)
    return Unknown("the message may have been posted") if _is_due(output["post_at"]) else Undone("it is not scheduled")


def probe_unscheduling(step: Step) -> Present | Absent | Unknown:
    """Check whether the message is no longer scheduled."""
    sent = sent_fields(step)
    if any(each["id"] == sent["scheduled_message_id"] for each in _scheduled(sent["channel"])):
        return Absent("the message is scheduled")
    if _is_other_account(step):
        return Unknown(_OTHER_ACCOUNT)
    return Present({"ok": True}, evidence="the message is not scheduled")
