"""What a workflow's header stores about its parent and the other workflows of its tree."""

from __future__ import annotations

from typing import NamedTuple

from amends.processors.model.state.base import NOWHERE, Row
from amends.schemas.rules.shared_work import Verdict


class ParentRequest(NamedTuple):
    """A parent's request to roll back its child, and the child's answer (see `transitions.child_side`)."""

    announced: int  # the offset of the child's CHILD_STARTED on the parent's partition
    offset: int = NOWHERE  # of the request's latest repeat
    answer: str = ""  # "" until there is one
    as_of: int = NOWHERE  # the event that last changed the answer


class ParentLink(NamedTuple):
    """A child workflow's link to its parent."""

    parent_id: str
    parent_offset: int
    announced: tuple[int, ...] = ()  # the offset of CHILD_STARTED for each time the parent started or resumed it
    asks: tuple[ParentRequest, ...] = ()
    is_placeholder: bool = False  # no STARTED was found, so the request's offset serves as its start


class HeardCall(NamedTuple):
    """A `RelativeCall` as a workflow stores it (see `safeguards.relative_undos`)."""

    step_id: str
    tool_name: str
    at_ms: int = 0
    uses: tuple[str, ...] = ()
    is_certain: bool = False
    is_gone: bool = False
    spent_on: tuple[str, ...] = ()
    offset: int = NOWHERE  # the first event that listed it; it cannot have undone a later step


class Sharing(NamedTuple):
    """The state of a child that callers other than its parent can join (see `transitions.shared_children`)."""

    callers: tuple[str, ...] = ()  # those that have recorded their joining
    verdict: str = Verdict.NOT_ASKED.value
    asked_at_ms: int = 0  # when its parent first requested a rollback


class Relatives(Row):
    """What a workflow has heard from the other workflows of its tree, and passes on to them."""

    destroyed_by: str = ""  # as last reported by its parent: a call outside it that destroyed data and is not undone
    sharing: Sharing | None = None
    calls: tuple[HeardCall, ...] = ()  # calls in its workflow tree that may have undone steps
    child_skips: str = ""  # from the request to roll it back, for its own requests to its children
