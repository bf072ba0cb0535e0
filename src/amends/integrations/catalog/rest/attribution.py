"""Decide which leaves of an object an update has changed. No I/O.

The agent reads the object before and after its call. The two reads show what changed, but not who changed it: a
colleague may have written between them. So a leaf is the call's own only if the request names it, and the request or
the response vouches for its new value. A call that replaces an object also owns what it has cleared by leaving it out.

An undo writes back only the call's own leaves. It names any other change to an operator.

A change that the read after the call does not show goes unseen.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from amends.integrations.catalog.leaves import (
    Path,
    Unstated,
    is_empty,
    is_same,
    list_differences,
    list_leaves,
    mentions,
    shows,
    value_at,
    with_leaves,
)
from amends.integrations.catalog.rest.masks import conceals, find_masks
from amends.integrations.catalog.service import Json
from amends.tools.contracts.ready_made import HIDDEN_TEXT


@dataclass(frozen=True)
class Evidence:
    """What is known of an update. Each image is a `Resource.view`.

    Attributes:
        answer: The part of the object that the response shows.
        read_back: The read after the call. A lost response, a failed read and a step of 0.5.0 leave none.
        may_replace: The call may have cleared the top-level fields that it left out.
        is_action: `sent` has the fields that an action may change, and not those of the request's body.
    """

    before: Json
    sent: Json
    answer: Json
    read_back: Json | None
    now: Json
    may_replace: bool
    is_action: bool
    id_path: Path

    @property
    def after(self) -> Json:
        """The first read since the call."""
        return self.now if self.read_back is None else self.read_back

    @cached_property
    def survivors(self) -> list[Path]:
        """The leaves that still have a value although the call left them out."""
        omitted = (path for path in list_leaves(self.before) if not mentions(self.sent, path))
        return [path for path in omitted if path != self.id_path and not is_empty(value_at(self.after, path))]


@dataclass
class Attribution:
    """The leaves that an update has changed, or may have.

    Attributes:
        own: The call's own leaves, each with the values that it may have left.
        claimed: The own leaves whose change was reported, and not merely possible.
        unclear: Other leaves that changed around the call.
        unreadable: Secrets, masks, and sent leaves that no read shows.
        has_lagged: The read after the call showed nothing of it.
    """

    own: dict[Path, list[Any]] = field(default_factory=dict)
    claimed: set[Path] = field(default_factory=set)
    unclear: set[Path] = field(default_factory=set)
    unreadable: set[Path] = field(default_factory=set)
    has_lagged: bool = False


def attribute(known: Evidence) -> Attribution:
    """Sort the leaves that the request, the response or a read shows as changed."""
    before = known.before
    asked = list_differences(before, with_leaves(before, list_leaves(known.sent)))
    answered = list_differences(before, with_leaves(before, list_leaves(known.answer)))
    read = list_differences(before, known.after)
    found = Attribution()
    seen_at_once = [] if known.read_back is None else read
    expected = asked or read or known.survivors  # a call that sends nothing new may still clear what it leaves out
    can_show_lag = known.read_back is not None and bool(expected)
    if can_show_lag and all(is_same(before, known.read_back, path) for path in expected):
        # Such a read says nothing of the call, so the present one stands in for it.
        found.has_lagged = True
        known = replace(known, read_back=None)
        read = list_differences(before, known.now)
    for path in dict.fromkeys((*asked, *answered, *read, *seen_at_once)):
        values = _find_own_values(known, path)
        is_unrelated = values is None and path not in seen_at_once and not _may_be_side_effect(known, path)
        if is_unrelated:
            continue
        if is_secret([value_at(before, path), values]) or _is_masked(known, path):
            found.unreadable.add(path)
        elif values is None:
            found.unclear.add(path)
        else:
            found.own[path] = values
            is_declined = mentions(known.answer, path) and is_same(before, known.answer, path)
            is_reported = path in seen_at_once or not is_declined
            if values and is_reported:
                found.claimed.add(path)
    found.unreadable.update(path for path in list_leaves(known.sent) if _is_unreadable(known, path))
    return found


def is_receipt(answer: Json, sent: Json, shown: Json) -> bool:
    """Return whether the response to a create lacks a field that was sent, and that a read shows."""
    return any(mentions(shown, path) and not mentions(answer, path) for path in list_leaves(sent))


def is_secret(value: Any) -> bool:
    """Return whether a value of a view is or holds a secret."""
    return HIDDEN_TEXT in repr(value)


def _find_own_values(known: Evidence, path: Path) -> list[Any] | None:
    """Return the values that the call may have given a leaf, or None if the leaf is not its own.

    The list is empty if nothing vouches for a value, so that any change is a conflict.
    """
    if not mentions(known.sent, path):
        return [None] if _has_cleared(known, path) else None
    old = value_at(known.before, path)
    given = value_at(known.sent, path)
    if given == {} and isinstance(old, dict):  # its leaves are judged one by one, as left out
        return None
    answered = [value_at(known.answer, path)] if _is_answered(known, path) else []
    read = [] if known.read_back is None else [value_at(known.read_back, path)]
    has_appeared = shows(value_at(known.now, path), given)
    is_ignored = any(is_same(old, each) for each in read) and not has_appeared
    had_no_effect = not answered and (is_ignored or is_same(old, given))
    if had_no_effect:
        return None
    if isinstance(given, Unstated):
        return [each for each in answered or read if given.explains(old, each)]
    # The read may also show a key that a colleague has just added, so it counts only in place of the response.
    return [given, *(answered or (each for each in read if shows(each, given) or _is_tidied(each, given)))]


def _is_tidied(found: Any, sent: Any) -> bool:
    """Whether two values differ only in white space, which is the service's doing rather than a colleague's."""
    return str(found).split() == str(sent).split()


def _is_answered(known: Evidence, path: Path) -> bool:
    """Whether the response shows a new value. An old one proves nothing, as some services return the old object."""
    return mentions(known.answer, path) and not is_same(known.before, known.answer, path)


def _has_cleared(known: Evidence, path: Path) -> bool:
    """Whether the call has emptied a leaf by leaving it out. In a service that merges, a colleague has done that."""
    if not _may_have_cleared(known, path) or not is_empty(value_at(known.answer, path)):
        return False
    is_answer_whole = bool(known.answer) and all(mentions(known.answer, each) for each in known.survivors)
    if known.may_replace and is_answer_whole:  # fields such as `created_at` survive any PUT
        return True
    # If the call left out another leaf under the same parent and that has survived, the service merges there.
    merges = any(each[: len(path) - 1] == path[:-1] for each in known.survivors)
    was_seen_in_time = is_answer_whole or known.read_back is not None
    return not merges and was_seen_in_time


def _may_have_cleared(known: Evidence, path: Path) -> bool:
    may_replace_parent = known.may_replace or path[0] in known.sent
    return may_replace_parent and is_empty(value_at(known.after, path))


def _may_be_side_effect(known: Evidence, path: Path) -> bool:
    """Whether the call may have changed a leaf that no read has shown in time."""
    if known.read_back is not None or mentions(known.sent, path):
        return False
    if mentions(known.answer, path):
        return _is_answered(known, path)
    may_be_reset = known.may_replace and mentions(known.before, path)
    return may_be_reset or _may_have_cleared(known, path)


def _is_masked(known: Evidence, path: Path) -> bool:
    """Whether a leaf's previous value may be a mask. One that the call itself has sent back is known to do no harm."""
    old = value_at(known.before, path)
    given = value_at(known.sent, path)
    if find_masks(old) - find_masks(given):
        return True
    # Only the response rules out a lost request, and only a read rules out a response with the old object.
    shown = [value_at(image, path) for image in (known.answer, known.after, known.now)]
    return not is_empty(old) and all(conceals(each, given, old) for each in shown)


def _is_unreadable(known: Evidence, path: Path) -> bool:
    """Whether the call sent a leaf whose previous value no read can show, such as a password."""
    given = value_at(known.sent, path)
    images = [known.before, known.after, known.answer if known.read_back is None else {}]
    if is_empty(given):
        return not any(mentions(image, path) for image in images)
    # A write-only field may read as empty, rather than missing.
    is_blank = all(is_empty(value_at(image, path)) for image in images)
    is_write_only = is_blank and not (known.is_action and isinstance(given, Unstated))
    return is_secret(given) or is_write_only or _is_masked(known, path)
