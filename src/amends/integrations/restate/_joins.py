"""Checks, before an invocation succeeds, that the invocations that it joined have not been rolled back."""

from __future__ import annotations

import asyncio

from amends.integrations.durable import Callers, Execution
from amends.integrations.durable.shared_work import Judge, build_undone_error, join
from amends.integrations.restate._admin import Admin
from amends.producers import Runtime
from amends.schemas.rules.shared_work import Verdict


async def record_joins(runtime: Runtime, admin: Admin, workflow_id: str) -> None:
    """Record an invocation as a caller of those that it uses but did not start.

    Raises:
        WorkflowTurned: One of them has been rolled back, or may have been.
    """

    async def ask(id: str) -> Execution | None:
        return await asyncio.to_thread(admin.find_execution, id)

    async def find_listed_callers(id: str) -> Callers:
        callers = await asyncio.to_thread(admin.find_callers, id)
        return Callers(callers.parent, callers.others)  # an operator may have undone it despite the unlisted ones

    for joined_id in await asyncio.to_thread(admin.find_joined, workflow_id):
        if await asyncio.to_thread(join, runtime, joined_id, workflow_id):
            continue
        if await asyncio.to_thread(admin.may_be_evicted, joined_id):
            verdict, _ = await Judge(ask, find_listed_callers, {}).judge(joined_id, workflow_id)
            if verdict is Verdict.UNDO:
                raise build_undone_error(joined_id, "may have been rolled back with its callers")
