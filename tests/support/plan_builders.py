"""Builds workflows whose steps depend on or cover each other, for tests of the compensation plan."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Any

from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.commands import UndoCommand
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import StepStatus, WorkflowStatus
from amends.schemas.rules.data_flow import RULES, id_digest

LANES = ("default", "other")


def ids(*texts: str) -> tuple[str, ...]:
    return tuple(id_digest(text) for text in texts)


def ledger() -> Ledger:
    made = Ledger()
    made.config = dataclasses.replace(made.config, lanes=frozenset(LANES))
    made.__post_init__()
    return made


def begin(
    on: Ledger, step: str, uses: Iterable[str] = (), *, contract: Contract | None = None, **more: object
) -> Contract:
    """Start a call. If it uses ids, it declares a resource of its own by default, so that only those ids order it."""
    declared = contract or contract_of(step)
    touches = ids(f"resource of {step}") if uses else ()
    fields: dict[str, Any] = {"data_flow": RULES, "uses": ids(*uses), "touches": touches, **more}
    on.started(step, declared, **fields)
    return declared


def did(
    on: Ledger,
    step: str,
    uses: Iterable[str] = (),
    makes: Iterable[str] = (),
    *,
    contract: Contract | None = None,
    **more: object,
) -> None:
    begin(on, step, uses, contract=contract, **more)
    on.ended(step, StepStatus.SUCCEEDED, data_flow=RULES, makes=ids(*makes))


def commanded(on: Ledger) -> list[list[str]]:
    return [[e.step_id for e in c.entries] for c in on.of(UndoCommand)]


def fail(on: Ledger) -> None:
    on.sent.clear()
    on.report(WorkflowStatus.FAILED)


# --- one undo for several steps ---------------------------------------------------------------------------------------


def covering(tool: str, *covered: str, undo: Idempotency = Idempotency.KEY) -> Contract:
    contract = contract_of(tool, undo=undo)
    assert contract.undo is not None
    return dataclasses.replace(contract, undo=dataclasses.replace(contract.undo, covers=covered))


# --- the agent's own undo ---------------------------------------------------------------------------------------------


def booking(covers: tuple[str, ...] = ()) -> Contract:
    contract = contract_of("book", undo=Idempotency.NEITHER)
    assert contract.undo is not None
    return dataclasses.replace(contract, undo=dataclasses.replace(contract.undo, agent_tool="cancel", covers=covers))


def book(on: Ledger, step: str, made: str, contract: Contract | None = None) -> None:
    begin(on, step, ["flight-7"], contract=contract or booking())
    arguments = f'{{"booking": "{made}"}}'.encode()
    on.ended(step, StepStatus.SUCCEEDED, data_flow=RULES, makes=ids(made), undo_arguments=arguments)
