"""Start the services, restart those that undos do not depend on, and stop them all."""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import subprocess
import time
from collections.abc import Sequence

from amends.console.cli.exit_codes import FAILED, OK
from amends.local.serve.health import NO_ANSWER, ask_service
from amends.local.serve.service import Service

POLL_S = 0.2
RESTART_S = 15
"""The least time between two starts of a service, so that one that keeps failing leaves the CPU to the others."""

log = logging.getLogger("amends.serve")


class Supervisor:
    """The parent of the services. Use it from the main thread."""

    def __init__(self) -> None:
        self._is_stopping = False
        self._next_start_s: dict[str, float] = {}

    def stop_on_signals(self) -> None:
        def stop(*_: object) -> None:
            self._is_stopping = True

        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, stop)

    def run(self, services: Sequence[Service]) -> int:
        """Run until a signal arrives or an essential service exits, and return the exit code.

        The first service starts alone. If it rejects the user's modules, no other output then buries its message.
        """
        try:
            code = self._watch(services)
        finally:
            is_clean = _stop(services)
        return code or (OK if is_clean else FAILED)

    def _watch(self, services: Sequence[Service]) -> int:
        wanted = services[:1]
        while not self._is_stopping:
            for service in wanted:
                if code := self._keep_running(service):
                    return code
            if wanted is not services and ask_service(services[0]) is not NO_ANSWER:
                wanted = services
            _reap_orphans(services)
            time.sleep(POLL_S)
        log.info("stopping; running undos may finish first")
        return OK

    def _keep_running(self, service: Service) -> int:
        """Start the service if that is due. Return an exit code other than 0 if everything must stop."""
        if service.child is None:
            if time.monotonic() >= self._next_start_s.get(service.name, 0):
                self._next_start_s[service.name] = time.monotonic() + RESTART_S
                service.start()
        elif not service.child.alive:
            code = service.child.wait(0)
            service.child = None
            if service.is_essential:
                log.error("the %s %s, so all services stop and no undo runs here", service.name, _describe_exit(code))
                return 128 - code if code < 0 else code or FAILED
            log.error("the %s %s and will be restarted; undos continue", service.name, _describe_exit(code))
        return OK


def _stop(services: Sequence[Service]) -> bool:
    """Stop the services in parallel, and return whether all of them stopped cleanly."""
    running = [(service, service.child) for service in services if service.child is not None]
    began_s = time.monotonic()
    is_clean = True
    for _, child in running:
        child.process.terminate()
    for service, child in running:
        try:
            code = child.wait(max(0, service.stop_ms - int((time.monotonic() - began_s) * 1000)))
        except subprocess.TimeoutExpired:
            child.kill()
            log.warning("the %s did not stop within %d s, and was killed", service.name, service.stop_ms // 1000)
            is_clean = False
            continue
        if code not in (OK, -signal.SIGTERM):  # a service that is still starting has no handler yet
            log.warning("the %s %s while it was stopping", service.name, _describe_exit(code))
            is_clean = False
    return is_clean


def _describe_exit(code: int) -> str:
    return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"


def _reap_orphans(services: Sequence[Service]) -> None:
    """Collect the exited processes that process 1 inherits, such as the subprocesses of a killed handler."""
    if os.getpid() != 1:
        return
    own = {service.child.pid for service in services if service.child is not None}
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in own:
            os.waitpid(ended.si_pid, 0)
