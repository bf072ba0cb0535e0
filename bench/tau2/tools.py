"""Declare every tool of both domains to amends by one rule: writes capture and restore, and reads are read-only.

No tool gets special treatment. The `case` argument selects the database. A case's writes are undone sequentially,
because they can depend on each other: refunding one order changes the gift card that pays for the next. The
databases offer a dry run, which predicts what a write will leave.
"""

from __future__ import annotations

import inspect
import os
from typing import Any

from amends.tools import DeclaredTool, Step, read_only, reversible
from bench.tau2.databases import NO_DRY_RUN, Refused, ask
from bench.tau2.domains import KITS, tools_of, writes


def _declared(domain: str, name: str, function: Any) -> DeclaredTool[..., Any]:
    async def call(*, case: str, **arguments: Any) -> Any:
        return await ask(case, "call", tool=name, arguments=arguments)

    given = [parameter for key, parameter in inspect.signature(function).parameters.items() if key != "self"]
    keyword_only = [
        inspect.Parameter(parameter.name, inspect.Parameter.KEYWORD_ONLY, default=parameter.default)
        for parameter in (inspect.Parameter("case", inspect.Parameter.KEYWORD_ONLY), *given)
    ]
    call.__dict__["__signature__"] = inspect.Signature(keyword_only)
    call.__name__, call.__doc__ = name, function.__doc__
    if not writes(domain, name):
        return read_only(f"{domain}.{name}")(call)
    tool = reversible(
        f"{domain}.{name}", refused_by=(Refused,), resources=("input.case",), lease="15s", settles_in="1s"
    )(call)

    async def dry_run(case: str, captured: object, **arguments: Any) -> dict[str, Any]:
        found: dict[str, Any] = await ask(case, "dry_run", tool=name, arguments=arguments)
        return found

    @tool.capture(writes="" if os.environ.get(NO_DRY_RUN) else dry_run)
    async def image(case: str, **arguments: Any) -> dict[str, Any]:
        found: dict[str, Any] = await ask(case, "image", arguments=arguments)
        return found

    @tool.restore(settles_in="1s")
    async def put_back(step: Step) -> None:
        await ask(step.input["case"], "restore", image=step.captured)

    return tool


TOOLS = {(domain, name): _declared(domain, name, f) for domain in KITS for name, f in tools_of(domain).items()}
globals().update({f"{domain}_{name}": tool for (domain, name), tool in TOOLS.items()})  # for HandlerRegistry
