"""A process pool for synchronous handlers. A process that overruns its lease is killed and replaced.

Threads cannot be stopped, so a handler that hung in a thread would occupy it forever and could still send a request.
Each process runs one handler at a time and exits with its parent (`pool_worker.py`). If the compensator is frozen, the
kernel kills the process instead (`kill_timer.py`). A handler that gets no free process within half its lease is not
started, and the attempt does not count against the retry limit.

A service that hangs must not hold up the undos of the others. The tools of one service therefore use at most `size`
processes at once. The pool starts with two processes, grows up to twice `size` while handlers have to wait, and shrinks
again when it is idle.

The standard executor cannot kill a single call, and forking is unsafe with librdkafka's threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import pickle
import signal
import socket
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from amends.common.monitoring.logs import is_logging_json
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.handler_inventory import HandlerName
from amends.compensators.core.handler_results import Answer, lease_over, not_begun, uncertain
from amends.compensators.execution.handler_input import Invocation, Job
from amends.compensators.execution.pool_worker import LENGTH
from amends.schemas.facts import Failure

log = logging.getLogger(__name__)

START_MS = 60_000
START_AGAIN_MS = 1_000
KEPT_MAX = 2
GROW_AFTER_MS = 100
SHRINK_EVERY_MS = 60_000
FRAME_BYTES_MAX = 64 * 1024 * 1024
_KILLED = "it was killed when its lease ended"


class ModulesBroken(RuntimeError):  # noqa: N818 - named after the condition
    """The tool modules cannot be loaded, or a pool process does not find all handlers in them."""


class HandlerProcess:
    """One process that has loaded the tool modules."""

    def __init__(
        self,
        process: asyncio.subprocess.Process,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        parent_pipe: int,
    ) -> None:
        self._process = process
        self._reader = reader
        self._writer = writer
        self._parent_pipe: int | None = parent_pipe

    @classmethod
    async def start(cls, modules: Sequence[str], needed: Mapping[HandlerName, str]) -> HandlerProcess:
        """Start a process. If that fails or is cancelled, the process is cleaned up."""
        child = await cls._spawn(modules)
        try:
            await child._await_startup(modules, needed)
        except BaseException:
            await child.kill()
            raise
        return child

    @classmethod
    async def _spawn(cls, modules: Sequence[str]) -> HandlerProcess:
        ours, theirs = socket.socketpair()
        parent_pipe_read, parent_pipe_write = os.pipe()
        with contextlib.ExitStack() as always, contextlib.ExitStack() as unless_begun:
            always.callback(theirs.close)
            always.callback(os.close, parent_pipe_read)
            unless_begun.callback(ours.close)
            unless_begun.callback(os.close, parent_pipe_write)
            reader, writer = await asyncio.open_unix_connection(sock=ours, limit=FRAME_BYTES_MAX)
            unless_begun.callback(writer.transport.abort)
            command = (
                sys.executable,
                "-m",
                "amends.compensators.execution.pool_worker",
                str(theirs.fileno()),
                str(parent_pipe_read),
            )
            process = await asyncio.create_subprocess_exec(
                *command,
                *modules,
                stdin=asyncio.subprocess.DEVNULL,
                pass_fds=(theirs.fileno(), parent_pipe_read),
                start_new_session=True,
                # The child must be able to import everything that this process can.
                env={
                    **os.environ,
                    "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path),
                    **({"AMENDS_TELEMETRY__LOG_FORMAT": "json"} if is_logging_json() else {}),
                },
            )
            unless_begun.pop_all()
        return cls(process, reader, writer, parent_pipe_write)

    async def _await_startup(self, modules: Sequence[str], needed: Mapping[HandlerName, str]) -> None:
        try:
            async with asyncio.timeout(START_MS / 1000):
                reply = await self._receive()
        except (TimeoutError, EOFError, OSError) as error:
            raise ModulesBroken(f"a handler process failed to start with {', '.join(modules)}: {error}") from error
        problem = _problem(reply, modules, needed)
        if problem is not None:
            raise ModulesBroken(problem)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def has_ended(self) -> bool:
        return self._process.returncode is not None or self._reader.at_eof()

    async def ask(self, asked: Invocation | Job) -> Any:
        frame = pickle.dumps(asked)
        self._writer.write(LENGTH.pack(len(frame)) + frame)
        await self._writer.drain()
        return await self._receive()

    async def _receive(self) -> object:
        head = await self._reader.readexactly(LENGTH.size)
        frame = await self._reader.readexactly(LENGTH.unpack(head)[0])
        return pickle.loads(frame)  # noqa: S301 - from our own child, over a private socket

    async def kill(self) -> int:
        """Kill the process and everything it started, and return its exit code."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        code = await self._process.wait()
        self._writer.close()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()
        if self._parent_pipe is not None:
            os.close(self._parent_pipe)
            self._parent_pipe = None
        return code


def _problem(reply: object, modules: Sequence[str], needed: Mapping[HandlerName, str]) -> str | None:
    """Return the problem in a process's startup report, or None."""
    module_names = ", ".join(modules)
    if not isinstance(reply, frozenset):
        return f"a handler process cannot load {module_names}: {reply}"
    missing = sorted(needed.keys() - reply)
    if not missing:
        return None
    lines = "\n".join(f"- {name}, at {needed[name]}" for name in missing)
    return (
        f"a handler process did not find these handlers after importing {module_names}:\n{lines}\n"
        "Each process imports the modules itself, so declare tools and handlers at the top level of an importable "
        "module: not in `__main__`, and not under an `if` whose result differs between processes."
    )


def _limit_to(deadline_ms: int) -> asyncio.Timeout:
    return asyncio.timeout((deadline_ms - lease_clock_ms()) / 1000)


class ProcessPool:
    """A pool of processes that have loaded `modules`. Use it from one event loop, and close it when done.

    Args:
        needed: The handlers that every process must find, with their source locations.
    """

    def __init__(self, modules: Sequence[str], size: int, needed: Mapping[HandlerName, str] | None = None) -> None:
        assert size > 0
        self._modules = tuple(modules)
        self._needed = dict(needed or {})
        self._size = size
        self._kept = min(size, KEPT_MAX)
        self._demand = 0  # the handlers that run, or wait only for a free process
        self._shrinking: set[asyncio.Task[None]] = set()
        self._shares = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(size))  # by service
        self._free: asyncio.Queue[HandlerProcess] = asyncio.Queue()
        self._children: set[HandlerProcess] = set()
        self._replacing: set[asyncio.Task[None]] = set()
        self.killed = 0

    async def start(self) -> None:
        """Start the processes that are always kept. Raises ModulesBroken."""
        for error in await asyncio.gather(*(self._add() for _ in range(self._kept)), return_exceptions=True):
            if error is not None:
                await self.close()
                raise error
        self._shrinking.add(asyncio.create_task(self._shrink()))

    async def run(self, asked: Invocation) -> Answer:
        """Run a handler in a free process. Returns soon after `end_by_ms` at the latest, whatever the handler does."""
        share = self._shares[asked.step_running.tool_name.partition(".")[0]]
        try:
            async with _limit_to(asked.begin_by_ms):
                await share.acquire()
        except TimeoutError:
            return self._not_begun(asked)
        self._demand += 1
        try:
            child = await self._free_child(asked.begin_by_ms)
            return self._not_begun(asked) if child is None else await self._run_in(child, asked)
        finally:
            self._demand -= 1
            share.release()

    def _not_begun(self, asked: Invocation) -> Answer:
        return not_begun(asked.role, f"all {self._size} processes for its service were busy for half the lease")

    async def _run_in(self, child: HandlerProcess, asked: Invocation) -> Answer:
        try:
            async with _limit_to(asked.end_by_ms):
                answer: Answer = await child.ask(asked)
        except TimeoutError:
            await self._replace(child)
            return lease_over(asked.role, _KILLED)
        except (EOFError, OSError):
            is_over = lease_clock_ms() >= asked.end_by_ms  # the process's kill timer fired first
            code = await self._replace(child)
            if is_over:
                return lease_over(asked.role, _KILLED)
            return uncertain(asked.role, Failure("amends.ProcessEnded", f"its process ended with code {code}"))
        except BaseException:
            await self._replace(child)
            raise
        self._free.put_nowait(child)
        return answer

    async def _free_child(self, begin_by_ms: int) -> HandlerProcess | None:
        """Return a free, live process. A handler sent to a process that had died would wrongly count as started."""
        while True:
            growth = asyncio.get_running_loop().call_later(GROW_AFTER_MS / 1000, self._grow)
            try:
                async with _limit_to(begin_by_ms):
                    child = await self._free.get()
            except TimeoutError:
                return None
            finally:
                growth.cancel()
            if not child.has_ended:
                return child
            await self._replace(child)

    def _grow(self) -> None:
        if len(self._children) + len(self._replacing) < min(self._demand, 2 * self._size):
            self._add_soon()

    async def _shrink(self) -> None:
        while True:
            await asyncio.sleep(SHRINK_EVERY_MS / 1000)
            if not self._demand and len(self._children) > self._kept:
                child = self._free.get_nowait()
                await child.kill()
                self._children.discard(child)

    async def _add(self) -> None:
        child = await HandlerProcess.start(self._modules, self._needed)
        self._children.add(child)
        self._free.put_nowait(child)

    async def _replace(self, child: HandlerProcess) -> int:
        self.killed += 1
        self._children.discard(child)
        self._add_soon()
        return await child.kill()

    def _add_soon(self) -> None:
        task = asyncio.create_task(self._add_again(), name="amends-pool-replace")
        self._replacing.add(task)
        task.add_done_callback(self._replacing.discard)

    async def _add_again(self) -> None:
        while True:
            try:
                return await self._add()
            except (ModulesBroken, OSError) as error:
                log.error("could not replace a handler process; retrying: %s", error)  # noqa: TRY400
                await asyncio.sleep(START_AGAIN_MS / 1000)

    async def close(self) -> None:
        """Kill all processes, including busy ones."""
        self._size = 0  # so that it cannot grow
        tasks = self._replacing | self._shrinking
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(child.kill() for child in self._children))
        self._children.clear()
