"""What the handlers share to tell a call's own work from that of others.

A rollback removes only what its own calls made. In these cases it leaves the resource alone and opens an incident, and
the decision `undo-anyway` overrules it:

- The undo could delete the last copy of some data (`undo_withheld`), as after a copy whose original was deleted from a
  bucket without versioning. This applies to the undos that delete objects, uploads, buckets, items, tables, volumes or
  instances, whichever service lost the data.
- A response was lost, and another caller may have done the same (`undo_withheld`). S3 does not show who put an object.
- Others have changed the resource or built on it (`changed_since`).
- Another writer has reverted the later of two calls on one resource (`changed_since`), for example by deleting the
  second of two versions to get the first back.

A call that finds its effect already there has nothing to undo. Examples are creating a bucket that you own, starting a
running instance, and sending a client token that was used before. If the instance, volume or transaction of that token
has since been undone, the call raises `Rejected`, and you need a new token.

AWS does not show every use. amends cannot see that another caller has read a resource or received its id for a reused
token, or a write between the call and the read just before it. Nor does it notice a write that changes nothing, such as
an `if_not_exists` that finds the call's value, or that another caller has deleted the source of a copy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from amends.integrations.catalog.aws.visibility import read_confirmed
from amends.integrations.catalog.comparison import find_changes
from amends.integrations.outgoing.boto.locations import Finding, current_sender
from amends.tools import InUse, Step, current_step

ROUNDING_S = 2
"""How far two of AWS's timestamps for one event can be apart."""

OWN_TAG = "amends:switched-back"
"""The tag that one undo leaves on an instance for the undo of an earlier start or stop in the same workflow."""

_NAMED_MAX = 10
_NOT_FIELDS = ("Tags", "ResponseMetadata", "_response")
_TAGS_OF_LAUNCH = "aws:ec2launchtemplate:"  # AWS's other tags show a use, as by an Auto Scaling group or a stack


def is_forced() -> bool:
    """Return whether an operator wants the running undo to disregard other callers' work."""
    return current_step().forced


def review_response(review: Callable[[Mapping[str, Any]], Finding]) -> None:
    """From a capture in the agent: have `review` decide who made the effect if the call succeeds."""
    if (sender := current_sender.get()) is not None:
        sender.review = review


def count_lost_tries(step: Step) -> int:
    """Return how many of botocore's tries before the successful one may have taken effect too."""
    return int((step.output or {}).get("_response", {}).get("uncertain_tries", 0))


def find_response_time(step: Step) -> float | None:
    """Return the Unix time of the call's response by AWS's clock, or None if it was not recorded."""
    at: float | None = (step.output or {}).get("_response", {}).get("at")
    return at


def check_unused(what: str, list_uses: Callable[[], list[str]], *, may_lag: bool = True) -> InUse | None:
    """Return `InUse` if others use a resource, unless an operator has forced the undo.

    Args:
        list_uses: Describes each use.
        may_lag: Whether the list may still show what the undo of a later step has just removed.
    """
    if is_forced() or not (uses := read_confirmed(list_uses) if may_lag else list_uses()):
        return None
    more = f" and {len(uses) - _NAMED_MAX} more" if len(uses) > _NAMED_MAX else ""
    return InUse(f"{what} was left as it is, because of changes since the call: {', '.join(uses[:_NAMED_MAX])}{more}")


def list_changes(
    resource: Mapping[str, Any], call: Mapping[str, Any], created: Mapping[str, Any], ignored: Collection[str] = ()
) -> list[str]:
    """Describe how an EC2 resource differs from the response to its creation, except in the `ignored` fields."""
    changed = find_changes(dict(created), dict(resource), (*ignored, *_NOT_FIELDS))
    return [*(f"a new {path}" for path in changed), *list_foreign_tags(resource, call, created)]


def list_foreign_tags(resource: Mapping[str, Any], call: Mapping[str, Any], created: Mapping[str, Any]) -> list[str]:
    """Describe the tags of a resource that its creation did not give it."""
    given: Iterable[Mapping[str, Any]] = [created, *call.get("TagSpecifications", ())]
    own = {(tag["Key"], tag.get("Value", "")) for each in given for tag in each.get("Tags", ())}
    tags = {(tag["Key"], tag.get("Value", "")) for tag in resource.get("Tags", ())} - own
    return sorted(f"the tag {key!r}" for key, _ in tags if not key.startswith(_TAGS_OF_LAUNCH) and key != OWN_TAG)
