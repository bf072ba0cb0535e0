"""Decides which commands of one workflow and lane must wait for each other. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeGuard

from amends.schemas.attributes.undo_requests import DRY_ROLE
from amends.schemas.commands import ProbeCommand, UndoCommand
from amends.schemas.contract import POSTGRES_TRANSACTION


def name_sequence(command: object) -> str:
    """Return a name that commands share if they run one after another.

    The processor sends a batch only once all the undos that it must follow have closed, so the batch has a sequence of
    its own. So has a dry check, which only reads. All other commands share one sequence:

    - Transactions lock rows, and could deadlock.
    - A retry may be due to a busy service, or to waiting too long for a process.
    - No limit of the workflow applies to its probes and re-sends.
    """
    if isinstance(command, UndoCommand) and command.entries:
        is_apart = all(not each.attempt and each.tool_name != POSTGRES_TRANSACTION for each in command.entries)
        return command.entries[0].step_id if is_apart else ""
    return command.step_id if _is_dry_check(command) and command.tool_name != POSTGRES_TRANSACTION else ""


def repeats_check(command: object, running: Iterable[object]) -> bool:
    """Whether a command repeats a slow dry check. If that one's answer is outdated, the processor asks again."""
    if not _is_dry_check(command):
        return False
    return any((it.step_id, it.number) == (command.step_id, command.number) for it in running if _is_dry_check(it))


def _is_dry_check(command: object) -> TypeGuard[ProbeCommand]:
    return isinstance(command, ProbeCommand) and DRY_ROLE in command.attributes
