"""The jobs on amends. The workflows run in the load generator, and their undos in the compensator."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from bench.agent import run_workflow
from bench.peers.window import RunWorkflow

SAMPLED = slice(1, None)
"""The first step also waits for the workflow's start to be confirmed. The peers start a workflow before its steps."""


@contextlib.asynccontextmanager
async def client(address: str, in_flight: int) -> AsyncIterator[RunWorkflow]:
    yield run_workflow
