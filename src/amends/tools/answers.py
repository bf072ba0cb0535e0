"""The values that undo, probe and verify handlers return.

`evidence` is one line that tells an operator what the handler observed. It must not contain secrets.

If a handler raises an undeclared exception or returns any other value, its outcome is UNKNOWN. Only an undo may also
return a plain value or None, which means that it succeeded.

`retry_after` asks amends to wait at least that long, up to an hour, before it runs a handler for this step again.
On `NotUndone` and `Unknown`, it also says that the service is unavailable, so the failure counts as an outage.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, cast

from amends.schemas.facts import Origin
from amends.schemas.payload.codec import encode_result
from amends.tools.arguments.expressions import MISSING

RetryAfter = str | float | timedelta | datetime | None
"""A duration such as "90s", a number of seconds, a time, or a `Retry-After` header. An invalid value is ignored."""


@dataclass(frozen=True, slots=True)
class Present:
    """A probe's answer that the call took effect.

    `output` is what the call returned or would have returned. The undo's arguments are resolved from it. If you give
    neither an output nor ids, the result stays unknown, so use `Present(None)` for a call that returns nothing.

    If you have found the effect by `step.key`, show that key in the output, the ids or the evidence. Without it, an
    effect that is found late could be the user's next try, so an operator decides whether to undo it.

    Attributes:
        written: The value that the call wrote, in the form that the capture returns. It lets amends restore an
            overwrite that was interrupted. Give it only if the service shows that this call wrote that value, as a
            journal or a last-writer stamp does. The current value alone may be another writer's.
        origin: "own" if this call made the effect, and "existed" if the call found it already there. "unclear" is for
            an effect that this call or another caller may have made: it counts as a success, but an operator decides
            whether to undo it.
    """

    output: Any = MISSING
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    evidence: str = ""
    written: Any = field(default=MISSING, kw_only=True)
    origin: Literal["own", "existed", "unclear"] = field(default="own", kw_only=True)

    def __post_init__(self) -> None:
        """Check `origin`, and drop ids that are None, which would otherwise reach the undo as the string "None"."""
        if self.origin not in tuple(Origin):
            raise ValueError(f'origin={self.origin!r} must be "own", "existed" or "unclear".')
        given = cast("Mapping[str, str | None]", self.external_resource_ids or {})
        object.__setattr__(self, "external_resource_ids", {name: id for name, id in given.items() if id is not None})
        if self.output is MISSING and self.external_resource_ids:
            object.__setattr__(self, "output", None)

    def recorded_output(self, external_resource_ids: Mapping[str, str]) -> bytes | None:
        """Return the output encoded to fit in one record with these ids, or None if the output is unknown."""
        return None if self.output is MISSING else encode_result(self.output, external_resource_ids)


@dataclass(frozen=True, slots=True)
class Absent:
    """A probe's answer that the service shows no effect of the call. If a search is inconclusive, return `Unknown`.

    amends acts on this answer at once. Because the request may still land, it asks again one and ten minutes after the
    call.

    Attributes:
        final: The request can no longer take effect, for example because the service has ended it. amends then does
            not ask again.
    """

    evidence: str = ""
    final: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Unknown:
    """An answer that the handler cannot tell yet. The question is repeated a limited number of times.

    Attributes:
        evidence: What the handler observed.
        retry_after: How long to wait before the next attempt, such as "90s" or the value of a `Retry-After` header.
        key_refused: From an undo: the service will repeat this error for this idempotency key. The undo takes a new key
            once `verify` confirms that the old one had no effect.
    """

    evidence: str = ""
    retry_after: RetryAfter = field(default=None, kw_only=True)
    key_refused: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Undone:
    """An answer that the effect has been undone."""

    evidence: str = ""


@dataclass(frozen=True, slots=True)
class AlreadyUndone:
    """An answer that the effect had already been undone. Counts as success.

    From a verify handler, it also tells a retry that someone has cancelled the effect, so that the job must stop.
    """

    evidence: str = ""


@dataclass(frozen=True, slots=True)
class NothingToUndo:
    """An answer that there is no effect to undo. Counts as success, but a late effect reopens the undo."""

    evidence: str = ""


@dataclass(frozen=True, slots=True)
class StillThere:
    """An answer that the effect is still in place.

    From a verify handler, it means that the undo did not take effect.
    From an undo, it means that the outcome is not known yet
    and must be checked again.
    """

    evidence: str = ""
    retry_after: RetryAfter = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class Accepted:
    """An undo's answer that the service accepted the request and will process it later (HTTP 202).

    Until `done_within` has passed, amends waits for `verify` or a callback to report the result. Without either, an
    undo that has an idempotency key is polled by repeating the request, which fails if the service replays responses.

    An undo that returns `Accepted` uses up no attempts during its `done_within`, and an incident follows if that time
    runs out. A lost response of an undo that declares `done_within`, or is annotated to return `Accepted`, counts as
    accepted, unless the service takes a key. amends logs a warning for such an undo with neither `verify` nor a
    callback.
    """

    evidence: str = ""
    retry_after: RetryAfter = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class NotUndone:
    """An undo's answer that it definitely had no effect.

    A retry normally sends the same key, so that the undo cannot happen twice. However, services such as Stripe save
    their first answer to a key, even an error, and replay it. The undo takes a new key only if the old one is known to
    have had no effect:

    - All earlier attempts were refused, and a response below 500 matches `key_refused_when`, the undo sets
      `key_refused`, or an operator retries it.
    - An attempt may have taken effect, the repeated request gets a saved error, and `verify` still finds the effect
      after `settles_in`.
    - An attempt was accepted for later, and a callback reports `not_undone` with `key_refused`.
    - An operator has checked the service, and runs `amends incidents resolve ID --decision retry --no-effect --reason
      TEXT`.

    A saved error is status 500, a match of `key_refused_when`, an answer with `key_refused=True` (`NotUndone` or
    `Unknown`), or an exception whose `http_status`, `status_code` or `status`, or that of its `response`, is 500. Make
    `settles_in` longer than the service can take to show an undo, because only `verify` prevents a second one under the
    new key. If an undo makes several requests with its key, `verify` must answer `Unknown` when only some of them took
    effect.

    Attributes:
        reason: Why the undo failed.
        retryable: Whether a later attempt may succeed.
        key_refused: Whether the service will always give this answer for this idempotency key, so a retry needs a new
            one.
        retry_after: How long to wait before the next attempt, such as "90s" or the value of a `Retry-After` header.
    """

    reason: str
    retryable: bool = True
    key_refused: bool = False
    retry_after: RetryAfter = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class InUse:
    """An undo's answer that it did nothing, because others have changed the effect or built on it.

    A `changed_since` incident opens. If the operator decides to undo the effect anyway, the undo runs again with
    `current_step().forced` set, and should then skip its check.

    Attributes:
        check: For an undo with several checks: a short name for those that `evidence` reports. After that decision, the
            undo gets it as `current_step().overruled`, and should skip only them.
    """

    evidence: str = ""
    check: str = field(default="", kw_only=True)


REVERTED = (
    "another writer has put back the value from before the call, and may rely on it. The undo of an earlier call "
    "may change or remove that value. Mark this call as undone to let the rollback continue"
)
"""The reason that an undo gives if it finds its call reverted while `current_step().follows_own_write` is set."""

ProbeAnswer = Present | Absent | Unknown
VerifyAnswer = Undone | AlreadyUndone | NothingToUndo | StillThere | InUse | Unknown
UndoAnswer = Undone | AlreadyUndone | NothingToUndo | StillThere | Unknown | Accepted | NotUndone | InUse
