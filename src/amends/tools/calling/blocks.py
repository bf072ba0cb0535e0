"""Find the `with workflow(...)` block that the running code is in.

A context variable is not enough to find a call's workflow, because a generator has no context of its own. A block that
it opens stays in its reader's context after a `yield`, and is missing if another context resumes it. Such a block is
therefore tied to the generator's frame, and is found on the call stack. The stack is searched only while such a block
is open.

With a `with workflow(...)` block that spans a `yield`, a call belongs to a workflow as follows:

- A call in the block, or in a function that it calls or awaits, belongs to the block's workflow.
- So does a call under a `contextlib.contextmanager`, a pytest fixture or an `async def` FastAPI dependency that opens
  the block.
- A call by the generator's reader belongs to the reader's own workflow. If the reader has none, it belongs to that of
  the only suspended generator; with several, the call is refused.
- A call in a task or a copied context belongs to the workflow that was open when the task or copy was created. If a
  generator's block was open beside or inside another, the call is refused.
- A call in an endpoint whose FastAPI `def` dependency opens the block is outside that workflow, because FastAPI runs
  the dependency in another context. Use `async def`, or `wf.bind`.

A refused call raises `OutsideWorkflow`, which names the generator. In observe mode it runs unrecorded. If each step of
a generator runs in a new context, as with `asyncio.wait_for(anext(...))`, the tasks that it starts after the first step
do not inherit its block. Their calls are refused, and so are those of the reader's tasks; use `@workflow.run(...)`
there.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any, Protocol


class AnyRunner(Protocol):
    """A `Runner`, without the type of its `BoundCall` argument."""

    def call(self, bound: Any) -> Any: ...
    async def call_async(self, bound: Any) -> Any: ...


class Task(Protocol):
    """The part of an asyncio task that a block needs."""

    def done(self) -> bool: ...


active_runner: ContextVar[AnyRunner | None] = ContextVar("amends_active_runner", default=None)

_chain: ContextVar[tuple[Block, ...]] = ContextVar("amends_blocks", default=())  # in order of entry
_probe: ContextVar[None] = ContextVar("amends_context_probe")
_by_frame: dict[FrameType, tuple[Block, ...]] = {}
_by_generators: dict[Block, str] = {}

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ENTERS = ("__enter__", "__aenter__")
_EXIT_STACK_ENTERS = ("enter_context", "enter_async_context")
_EVENT_LOOPS = ("BaseEventLoop.run_forever", "Runner.run")
_FIXTURE_RUNNERS = ("_pytest.", "pytest_asyncio.", "anyio.pytest_plugin")


class Block:
    """A stretch of code whose calls go to `runner`.

    Args:
        unrecorded: The runner for a call whose owner is ambiguous. With None, such a call is refused.
    """

    __slots__ = (
        "_replaced",
        "_token",
        "around",
        "exited",
        "frame",
        "generator",
        "hides",
        "runner",
        "task",
        "unrecorded",
        "within",
    )

    def __init__(self, runner: AnyRunner, unrecorded: AnyRunner | None = None) -> None:
        self.runner = runner
        self.unrecorded = unrecorded
        self.exited = False
        self._replaced: AnyRunner | None = None
        self.generator = ""  # the name of the generator whose `yield` suspends the block
        self.frame: FrameType | None = None  # that generator's frame, while the block is open
        self.hides: tuple[Block, ...] = ()  # the blocks around it in the same frame
        self.around: Block | None = None  # the reader's block when the generator entered this one
        self.task: Task | None = None  # the task in which it did, unless a `Binding` covers its steps
        self.within = _on_stack()[0] if _by_frame else None
        self._token = _probe.set(None)

    def enter(self, caller: FrameType | None, current_task: Callable[[], Task | None]) -> None:
        """Open the block for the `with` statement that `caller` is executing."""
        self.frame, opener = _find_generator(caller)
        if opener:
            _by_generators[self] = opener
        if self.frame is not None:
            self.generator = self.frame.f_code.co_qualname
            self.hides = _by_frame.get(self.frame, ())
            _by_frame[self.frame] = (*self.hides, self)
            self.around = next((block for block in reversed(_remaining()) if not block.generator), None)
            with suppress(RuntimeError):  # no event loop is running
                self.task = current_task()
        if _is_foreign(runner := active_runner.get(), _chain.get()):
            self._replaced = runner
        _set_chain((*_remaining(), self))

    def exit(self) -> None:
        """Close the block. Blocks can exit in any order and in any context."""
        self.exited = True
        _by_generators.pop(self, None)
        frame, self.frame, self.task = self.frame, None, None
        if frame is not None:
            if others := tuple(block for block in _by_frame[frame] if block is not self):
                _by_frame[frame] = others
            else:
                del _by_frame[frame]
        if self.entered_here():
            _set_chain(_remaining())
            if self._replaced is not None:
                active_runner.set(self._replaced)

    def entered_here(self) -> bool:
        """Return whether this very context entered the block. A task or thread has only a copy of that context."""
        try:
            _probe.reset(self._token)
        except (ValueError, RuntimeError):
            return False
        self._token = _probe.set(None)
        return True

    def is_within(self, other: Block) -> bool:
        """Return whether this block was entered by code in the generator's block `other`."""
        return self.within is not None and (self.within is other or self.within.is_within(other))


class Binding:
    """A reusable context manager that runs code with `runner`, and leaves no block in the caller's context.

    Wrap each step of a generator in it. Blocks that the generator has open are put back for its next step.
    """

    def __init__(self, runner: AnyRunner) -> None:
        self._runner = runner
        self._carried: tuple[Block, ...] = ()
        for block in _by_frame.get(sys._getframe(1), ()) if _by_frame else ():
            block.task = None

    def __enter__(self) -> None:
        chain = (Block(self._runner), *self._carried)
        self._tokens = _chain.set(chain), active_runner.set(chain[-1].runner)

    def __exit__(self, *_: object) -> None:
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            carried = _chain.get()[1:]
            _chain.reset(self._tokens[0])
            active_runner.reset(self._tokens[1])
            self._carried = tuple(block for block in carried if not block.exited)


def find_owner(*, of_workflow: bool = False) -> AnyRunner | tuple[Block, ...] | None:
    """Return the runner of the block that the caller is in, or the candidate blocks if that is ambiguous.

    Args:
        of_workflow: Look for the parent of a new workflow. A generator that is known to be suspended is never that.
    """
    runner = active_runner.get()
    chain = _chain.get()
    if not _by_frame and not (chain and (chain[-1].exited or chain[-1].generator)):
        return runner
    if _is_foreign(runner, chain):
        return runner
    blocks = _candidates(_remaining(), of_workflow)
    if len(blocks) > 1:
        return blocks
    return blocks[0].runner if blocks else None


def open_generators() -> list[str]:
    """Return the names of the generators in this process that have a block open."""
    return sorted(set(_by_generators.copy().values()))


def _candidates(chain: tuple[Block, ...], of_workflow: bool) -> tuple[Block, ...]:
    running, below_event_loop = _on_stack()
    if running is not None:
        inner = tuple(block for block in chain if block.is_within(running))
        if not below_event_loop:
            return tuple(block for block in inner if not block.generator)[-1:] or (running,)
        if running in chain or not chain or _made_the_loop(running):
            chain = (running, *inner)
        elif chain[-1] is running.around:  # the task may be the reader's, or the generator's from another context
            chain = (*chain, running)
    elif chain and not of_workflow and not chain[-1].entered_here():
        chain = (*chain, *_resumed_elsewhere(chain[-1]))
    start = max((at for at, block in enumerate(chain) if not block.generator), default=0)
    chain = tuple(block for block in chain[start:] if not any(block in other.hides for other in chain))
    # The context that entered a generator's block is in it only if the generator is on the stack. A copy of that
    # context may have been made by the generator or by its reader, and nothing tells which.
    possible = tuple(block for block in chain if not block.generator or block is running or not block.entered_here())
    if possible or of_workflow:
        return possible
    # The caller is in no block. A single suspended one is lent to it, as by a context manager.
    return () if len(chain) == 1 and _in_sibling_of(chain[0]) else chain


def _made_the_loop(block: Block) -> bool:
    """Return whether the caller's event loop was made inside a generator's block, and so has no task from outside."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame is not block.frame:
        if frame.f_code.co_qualname == "run" and frame.f_globals.get("__name__") == "asyncio.runners":
            return True
        frame = frame.f_back
    return False


def _resumed_elsewhere(reader: Block) -> list[Block]:
    """Return the open blocks that generators entered under `reader`, in a task that has since ended.

    Their later steps run in other copies of the reader's context, so a task that they start looks like the reader's.
    """
    blocks = (block for blocks in _by_frame.copy().values() for block in blocks if block.around is reader)
    return [block for block in blocks if (task := block.task) is not None and task.done()]


def _is_foreign(runner: AnyRunner | None, chain: tuple[Block, ...]) -> bool:
    """Return whether `active_runner` was set directly, not by a block."""
    return runner is not (chain[-1].runner if chain else None)


def _remaining() -> tuple[Block, ...]:
    """Return the context's blocks without those that it has left. A task that outlives a block stays in it."""
    chain = _chain.get()
    return chain and tuple(block for block in chain if not (block.exited and block.entered_here()))


def _set_chain(chain: tuple[Block, ...]) -> None:
    _chain.set(chain)
    active_runner.set(chain[-1].runner if chain else None)


def _on_stack() -> tuple[Block | None, bool]:
    """Return the innermost block of a generator on the stack, and whether an event loop runs above it."""
    frame: FrameType | None = sys._getframe(1)
    below_event_loop = False
    while frame is not None:
        if blocks := _by_frame.get(frame):
            return blocks[-1], below_event_loop
        below_event_loop = below_event_loop or frame.f_code.co_qualname in _EVENT_LOOPS
        frame = frame.f_back
    return None, False


def _in_sibling_of(block: Block) -> bool:
    """Return whether the caller is in another run of the generator function that opened `block`."""
    frame: FrameType | None = sys._getframe(1)
    theirs = block.frame
    while frame is not None and theirs is not None:
        if frame.f_code is theirs.f_code:
            return True
        frame = frame.f_back
    return False


def _find_generator(frame: FrameType | None) -> tuple[FrameType | None, str]:
    """Return the frame of the generator that can suspend a new block, and the name of the generator that opens it.

    A context manager or a fixture opens its block for its caller, so the search continues there.
    """
    opener = ""
    on_exit_stack = False
    while frame is not None:
        code = frame.f_code
        caller = frame.f_back
        if code.co_flags & _GENERATOR and code.co_name != "__await__":
            opener = opener or code.co_qualname
            if caller is not None and caller.f_globals.get("__name__", "").startswith(_FIXTURE_RUNNERS):
                break
            if caller is None or caller.f_code.co_name not in _ENTERS:
                return frame, opener
        elif code.co_name in _EXIT_STACK_ENTERS:
            on_exit_stack = True  # the stack may belong to any caller
        elif code.co_qualname in _EVENT_LOOPS or not (on_exit_stack or code.co_name in _ENTERS):
            break
        frame = caller
    return None, opener
