"""A pool process that runs one handler at a time. Its arguments are `SOCKET_FD PARENT_PIPE_FD MODULE…`.

It first reports which handlers it found, or why it cannot load the modules. Messages on the socket are a four-byte
length followed by a pickle. Both ends are the same program, run by the same user, so no untrusted pickle arrives.

The parent pipe closes when the compensator exits for any reason. This process then kills itself and everything it
started, because nothing is left to record their effects.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import signal
import socket
import struct
import sys
import threading
from collections.abc import Callable

from amends.compensators.core.handler_inventory import find_sync_handlers
from amends.compensators.core.handler_results import exception_to_failure
from amends.compensators.execution.handler_input import Invocation, Job
from amends.compensators.execution.invocation import invoke
from amends.compensators.execution.kill_timer import LeaseTimer
from amends.tools.registry import HandlerRegistry

LENGTH = struct.Struct("!I")


def main(arguments: list[str]) -> None:
    channel = socket.socket(fileno=int(arguments[0]))
    # Ctrl-C, and the SIGTERM that systemd sends to every process of a service, are meant for the compensator, which
    # drains. SIGTERM is caught rather than ignored, so that a handler can still terminate its own subprocesses.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    threading.Thread(target=_exit_with_parent, args=(int(arguments[1]),), daemon=True).start()
    tools = HandlerRegistry()
    logs_json = os.environ.get("AMENDS_TELEMETRY__LOG_FORMAT") == "json"  # set by the compensator
    try:
        if logs_json:
            from amends.common.monitoring.logs import configure_json_logging

            configure_json_logging()
        tools.load(arguments[2:])
    except BaseException as error:
        failure = exception_to_failure(error)
        _send(channel, f"{failure.type}: {failure.message}")
        return
    continued_trace = _trace_continuation(is_wanted=logs_json or "opentelemetry.trace" in sys.modules)
    _send(channel, frozenset(find_sync_handlers(tools)))
    own = os.getpid()
    timer = LeaseTimer()
    while (frame := _receive(channel)) is not None:
        asked: Invocation | Job = pickle.loads(frame)  # noqa: S301 - from the parent, over a private socket
        with timer.until(asked.end_by_ms), continued_trace(asked.traceparent):
            answer = asked.run(tools) if isinstance(asked, Job) else invoke(tools, asked)
        if os.getpid() != own:
            os._exit(0)  # this is a fork left by the handler; its result would be mistaken for the next handler's
        _send(channel, answer)


def _trace_continuation(*, is_wanted: bool) -> Callable[[str | None], contextlib.AbstractContextManager[object]]:
    """Import the tracing module only if it has a use, because it loads the Kafka client and slows the start."""
    if not is_wanted:
        return contextlib.nullcontext
    from amends.common.monitoring.tracing import continued_trace

    return continued_trace


def _exit_with_parent(parent_pipe: int) -> None:
    os.read(parent_pipe, 1)
    if os.getpgrp() == os.getpid():
        os.killpg(0, signal.SIGKILL)
    os._exit(0)


def _send(channel: socket.socket, message: object) -> None:
    frame = pickle.dumps(message)
    channel.sendall(LENGTH.pack(len(frame)) + frame)


def _receive(channel: socket.socket) -> bytes | None:
    head = _exactly(channel, LENGTH.size)
    return None if head is None else _exactly(channel, LENGTH.unpack(head)[0])


def _exactly(channel: socket.socket, count: int) -> bytes | None:
    parts: list[bytes] = []
    while count:
        part = channel.recv(min(count, 1 << 20))
        if not part:
            return None
        parts.append(part)
        count -= len(part)
    return b"".join(parts)


if __name__ == "__main__":
    main(sys.argv[1:])
