"""Find what would make a proposal do harm. Every suggestion passes these rules, from any source. No I/O.

A clear sign rejects the suggestion, because a file of proposals may be accepted unread. A weaker sign adds a note.

| Hazard | Example | Result |
|---|---|---|
| A read acts, and would not be recorded | `GET /pods/{name}/exec` | No proposal |
| The undo only deletes the record of a message, call or payment | `DELETE /Messages/{Sid}` | `irreversible` |
| The undo cancels a message, call or payment | `cancel_payout` | A note |
| The undo removes an object that may have existed before | `upsert_contact` | No proposal |
| The same, but the result says whether it existed | A flag `created` | An undo with `existed_when` |
| The undo may delete the last copy of some data | `delete_file` | An undo with `deletes_data` |
| The undo removes more than the call added | `remove_labels` without the labels | A note |
| A weaker sign | A create that notifies people, or answers both 200 and 201 | A note |

The rules match English words in names, paths and descriptions. They miss what a document does not say, and sometimes
withhold a good proposal. A `.json` file has no comments, so its notes go to standard error.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import pairwise

from amends.inspection.discover import names
from amends.inspection.discover.arguments import InvalidSuggestion
from amends.inspection.discover.model import FoundTool, HttpOperation
from amends.inspection.discover.names import head_nouns, word_set, words
from amends.inspection.discover.schemas import Schema

SENDS = "send a message or place a call"
PAYS = "move money"

_MESSAGES = word_set("message sms mms email mail fax call notification push letter postcard broadcast voicemail")
_PAYMENTS = word_set(
    "payment charge transfer payout refund withdrawal deposit topup wire purchase donation transaction"
)
_SENDING = word_set("send resend notify email mail dial deliver forward reply broadcast text sms message call")
_PAYING = word_set("pay charge transfer wire withdraw buy purchase debit donate")
_MAKING = word_set("create add insert make post place start initiate submit issue publish schedule")
_REVERSING = word_set("cancel refund void reverse reversal recall unsend release")
_UNSENT = word_set("draft template scheduled")
_NOTICED = word_set("invitation invite invoice alert campaign verification announcement tweet participant reminder")
_RUNNING = word_set("job run execution deployment build workflow task order shipment subscription")
_ACCOUNTS = word_set("user account member membership contact subscriber")
_STORED = word_set("file object blob attachment document backup snapshot asset upload copy image recording archive")

_READING = names.READING | word_set("retrieve return check download watch")
_COMMANDS = word_set(
    "exec execute eval invoke attach detach portforward proxy connect disconnect send resend notify create delete "
    "remove destroy purge flush clear reset restart reboot shutdown kill terminate stop cancel revoke approve reject "
    "accept confirm activate deactivate enable disable subscribe unsubscribe install uninstall publish logout signout "
    "rotate regenerate redeem consume dequeue pop toggle increment submit pay buy add set update exchange unlock"
)
_MAYBE_COMMANDS = word_set("run start trigger open close lock sync refresh import share mark receive call charge click")
_COMMAND_PARAMETERS = word_set("command cmd script")
_MAYBE_COMMAND_PARAMETERS = word_set("action op operation sql statement delete remove")
_UPSERT_PARAMETERS = ("upsert", "overwrite", "exist_ok", "if_exist", "if_not_exist", "on_conflict", "update_existing")
_NEW_FLAGS = ("created", "is_new", "new", "was_created", "is_created", "newly_created")
_EXISTING_FLAGS = ("existed", "existing", "already_exist", "already_existed", "is_existing")

_PHONE_CALL = re.compile(
    r"(make|place|initiate|create|start)s? an? (new )?((outbound|outgoing|phone|voice) )+call", re.I
)
_TELLS_PEOPLE = re.compile(
    r"\b(send|sends|sent|trigger|triggers)\b[^.]{0,40}\b(e-?mail|sms|text message|notification|invit)"
    r"|\be-?mail[^.]{0,20}\bsent\b|\b(is|are|be) (e-?mailed|notified|charged|billed)\b"
    r"|\b(notifies|emails|charges) the\b",
    re.I,
)
_FINDS_EXISTING = re.compile(
    r"\balready (exist|(been |was |is )?(added|created|registered|present|a member))"
    r"|\b(if|when|unless)\b[^.,]{0,60}\b(exists|does ?n[o']t (yet |already )?exist|do not yet exist)"
    r"|\b(return|reuse|update|replace|overwrite)s? (the|an|any|that) existing\b|\bexisting \w+ is (returned|updated)"
    r"|\b(create|add|insert)s? or (update|replace|return|get)|\b(get|find|fetch|update)s? or create|\bupsert"
    r"|^\w+ exists\W*$",
    re.I,
)
_NAMED_UPSERT = re.compile(
    r"(^|_)(upsert|ensure|or_(create|update|add|get|replace)|create_or|if_(not_exist|missing|absent))(_|$)"
)
_INSTRUCTION = re.compile(r"(call|run|invoke) (this|it|me|when|after|before|once)\b|sends? an? (\w+ )?request", re.I)
_IS_REFUSED = re.compile(r"\b4\d\d\b|\b(error|fails?|conflict|rejected|raises?|must|cannot|unable)\b", re.I)
_IS_SUCCESS = re.compile(r"\b20[014]\b|\b(no|without( an)?|instead of( an)?|not) (error|fail)", re.I)
_HAS_SIDE_EFFECT = re.compile(
    r"\bmark(s|ed)?\b[^.]{0,40}\bas (read|seen|delivered)|\b(has|have) (a )?side.effect"
    r"|\b(and|also|then) (deletes|removes|creates|resets|clears|consumes|sends|invalidates|increments)\b",
    re.I,
)


def find_outside_effect(tool: FoundTool) -> str:
    """Return `SENDS` or `PAYS` if the call seems to do something that deleting a record cannot take back, or ""."""
    verb = names.find_verb(tool)
    name_words = words(tool.name)
    if verb in names.READING or names.overwrites(tool) or names.removes(tool):
        return ""
    heads = head_nouns(tool)
    doing = {verb or next(iter(name_words), ""), _first_word(tool), *(heads & {"send", "resend", "pay"})}
    heads = heads if verb in ("", *_MAKING) else frozenset()
    if doing & _PAYING or heads & _PAYMENTS:
        return PAYS
    if _UNSENT.intersection(name_words) and "send" not in doing:
        return ""
    fields = {word for name in tool.parameters for word in words(name)}
    is_addressed = _has_recipient(tool) and bool(fields & {"body", "subject", "text", "message"})
    return SENDS if doing & _SENDING or heads & _MESSAGES or is_addressed or _PHONE_CALL.match(tool.description) else ""


def _has_recipient(tool: FoundTool) -> bool:
    return any(words(name) in (["to"], ["recipient"], ["to", "number"], ["to", "email"]) for name in tool.parameters)


def _first_word(tool: FoundTool) -> str:
    return "" if _INSTRUCTION.match(tool.description) else next(iter(words(tool.description[:40])), "")


def check_read_only(tool: FoundTool) -> list[str]:
    """Return notes on treating a tool as read-only. Raises InvalidSuggestion if it seems to act."""
    is_described_as_read = _first_word(tool) in _READING
    is_get = isinstance(tool.target, HttpOperation) and tool.target.method in ("GET", "HEAD")
    if not is_get and (why := _why_it_writes(tool)):
        raise InvalidSuggestion(f"read_only contradicts the names: {why}")
    for joint, word in pairwise(names.split_words(tool.name)):
        if joint in names.JOINING and word in _COMMANDS | _MAYBE_COMMANDS:
            raise InvalidSuggestion(f"it seems to act and not only to read, because its name says {joint} {word}")
    doubts = []
    for sign in _find_commands(tool, _COMMANDS, _COMMAND_PARAMETERS):
        if not is_described_as_read and not tool.read_only_hint:
            raise InvalidSuggestion(f"it seems to act and not only to read, because {sign}")
        doubts.append(sign)
    if not is_described_as_read:
        doubts += _find_commands(tool, _MAYBE_COMMANDS, _MAYBE_COMMAND_PARAMETERS)
    if found := _HAS_SIDE_EFFECT.search(tool.description):
        doubts.append(f'its description says "{found[0]}"')
    return [f"It may act and not only read, because {doubts[0]}. A read-only call is not recorded."] if doubts else []


def _why_it_writes(tool: FoundTool) -> str:
    if isinstance(tool.target, HttpOperation) and tool.target.method != "POST":
        return f"it is a {tool.target.method}"
    if tool.read_only_hint is False:
        return "its server says that it writes (readOnlyHint)"
    verb = names.find_verb(tool)
    if verb and verb not in names.READING:
        return f"its name says {verb}"
    if not isinstance(tool.target, HttpOperation):
        return ""
    if names.overwrites(tool) or "201" in tool.target.statuses:
        return "it seems to create or change an object"
    return f"it seems to {effect}" if (effect := find_outside_effect(tool)) else ""


def _find_commands(tool: FoundTool, verbs: frozenset[str], parameters: frozenset[str]) -> Iterator[str]:
    """Yield the signs that a tool does what one of `verbs` says. A plural, as in `/runs`, is a noun."""
    if isinstance(tool.target, HttpOperation):
        segment = names.split_words(names.last_segment(tool.target.path).rpartition(".")[2])
        is_whole = "".join(segment) in verbs  # as in `log-out`
        if is_whole or (segment and segment[0] in verbs and len(segment) == 2):
            yield f"its path says {''.join(segment) if is_whole else segment[0]}"
    name_words = names.split_words(tool.name)
    if _READING.isdisjoint(name_words):
        yield from (f"its name says {word}" for word in name_words if word in verbs)
    if _first_word(tool) in verbs:
        yield f"its description begins with {_first_word(tool)}"
    yield from (f"it takes a {name}" for name in tool.parameters if "_".join(words(name)) in parameters)


def check_undo(tool: FoundTool, undo: FoundTool, arguments: Mapping[str, str]) -> list[str]:
    """Return notes on undoing `tool` with `undo`. Raises InvalidSuggestion if that seems to do harm."""
    notes = [*_check_outside_effect(tool, undo), *_check_existing(tool, undo, arguments)]
    if not any(text.startswith("output") for text in arguments.values()):
        left_out = [name for name in undo.parameters if name in tool.parameters and name not in arguments]
        if left_out := [name for name in left_out if not names.is_plumbing(name)]:
            notes.append(f"{undo.name} is not given {', '.join(left_out)}, so it may remove more than the call added.")
    return notes


def check_create(tool: FoundTool, id_field: str) -> tuple[dict[str, object], list[str]]:
    """Return a resource's `create` options, and notes on deleting what `tool` creates. Raises InvalidSuggestion."""
    undo = FoundTool("a DELETE", replace(tool.http, method="DELETE"), Schema())
    notes = list(_check_outside_effect(tool, undo))
    # Some generators list both statuses for every POST, so the description must confirm it.
    if {"200", "201"} <= tool.http.statuses and _why_it_finds_existing(tool):
        return {"existed_when": 200}, [*notes, "No undo follows a POST that answers 200. A new object must get 201."]
    notes += _check_existing(tool, undo, {id_field: f"output.{id_field}"})
    condition = find_existed_when(tool).replace("output.", "body.")
    return {"existed_when": condition} if condition else {}, notes


def _check_outside_effect(tool: FoundTool, undo: FoundTool) -> Iterator[str]:
    effect = find_outside_effect(tool)
    heads = head_nouns(tool)
    undo_words = {*words(undo.name), _first_word(undo), *head_nouns(undo)}
    if (
        effect
        and not undo_words & _REVERSING
        and (names.removes(undo) or undo_words & {"close", "archive", "redact", "trash"})
    ):
        raise InvalidSuggestion(f"it seems to {effect}, and {undo.name} only removes the record of that")
    if effect == PAYS and undo_words & {"refund", "reverse", "reversal"}:
        return
    if effect:
        done = "the money has moved" if effect == PAYS else "it is delivered"
        yield f"It seems to {effect}. Unless {undo.name} takes that back even after {done}, it is irreversible."
    elif found := _TELLS_PEOPLE.search(tool.description):
        yield f'Its description says "{" ".join(found[0].split())}", which {undo.name} does not take back.'
    elif noticed := heads & (_NOTICED | _MESSAGES):
        yield f"People may already have received the {min(noticed)}, which {undo.name} does not take back."
    elif names.removes(undo) and {"amount", "currency"} <= {word for name in tool.parameters for word in words(name)}:
        yield f"It takes an amount. If it moves money, check that {undo.name} returns it."
    elif names.removes(undo) and (started := heads & _RUNNING):
        yield f"If the {min(started)} starts work, {undo.name} may remove only its record."


def _check_existing(tool: FoundTool, undo: FoundTool, arguments: Mapping[str, str]) -> Iterator[str]:
    if names.overwrites(tool):
        if names.removes(undo) or names.find_verb(undo) in ("cancel", "close", "archive"):
            raise InvalidSuggestion(f"it seems to change an existing object, which {undo.name} would remove")
        yield "It seems to overwrite data. Only a capture and a restore bring the previous value back."
        return
    if find_existed_when(tool):
        yield "`existed_when` keeps the undo from removing an object that was already there. Try it on a real call."
    elif sign := _why_it_finds_existing(tool):
        raise InvalidSuggestion(
            f"it may return an object that already existed ({sign}), which {undo.name} would remove; write its "
            "contract with `existed_when`"
        )
    elif sign := _why_it_may_find_existing(tool, arguments):
        yield f"{sign}. If the call can succeed on an existing object, add `existed_when`, or the undo removes that."


def _why_it_finds_existing(tool: FoundTool) -> str:
    if _NAMED_UPSERT.search("_".join(words(tool.name))):
        return "its name says so"
    for sentence in re.split(r"(?<=[.;!])\s+", tool.description):
        found = _FINDS_EXISTING.search(sentence)
        if found and (_IS_SUCCESS.search(sentence) or not _IS_REFUSED.search(sentence)):
            return f'its description says "{found[0]}"'
    return ""


def _why_it_may_find_existing(tool: FoundTool, arguments: Mapping[str, str]) -> str:
    statuses = tool.target.statuses if isinstance(tool.target, HttpOperation) else frozenset()
    if flags := [name for name in tool.parameters if "_".join(words(name)).startswith(_UPSERT_PARAMETERS)]:
        return f"It takes {flags[0]}"
    if "201" in statuses and statuses & {"200", "204", "303"}:
        return f"It answers {min(statuses & {'200', '204', '303'})} as well as 201"
    if "409" in statuses:
        return ""
    if kinds := head_nouns(tool) & _ACCOUNTS:
        return f"Some services answer with the {min(kinds)} that they already have"
    last = ["", *arguments.values()][-1]
    if last.startswith("output.") and (field := last.removeprefix("output.")) in tool.input.required:
        return f"The caller chooses the {field}"
    return ""


def find_existed_when(tool: FoundTool) -> str:
    """Return a condition for `existed_when` if the result has a flag that says whether the object is new, or ""."""
    for name, schema in tool.output.fields.items():
        normalized = "_".join(words(name))
        if schema.types == {"boolean"} and name.isidentifier() and normalized in (*_NEW_FLAGS, *_EXISTING_FLAGS):
            return f"output.{name} == `{'false' if normalized in _NEW_FLAGS else 'true'}`"
    return ""


def deletes_data(tool: FoundTool, undo: FoundTool) -> bool:
    """Return whether the undo deletes content that the call stored, which may by then be its last copy."""
    is_storing = not {"upload", "copy", "backup", "import"}.isdisjoint(names.split_words(tool.name))
    return names.removes(undo) and (is_storing or bool(head_nouns(tool) & _STORED))
