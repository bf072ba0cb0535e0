"""Runs a gateway until SIGTERM."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import uvicorn

from amends.common.config.loader import load_settings
from amends.common.listener import listen
from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.compensators.settings import CompensatorSettings
from amends.gateway.app import App
from amends.gateway.readiness import Readiness
from amends.gateway.service import Gateway
from amends.gateway.settings import GatewaySettings
from amends.kafka.access.reachability import why_unreachable
from amends.kafka.settings import KafkaSettings

log = logging.getLogger("amends.gateway")

KEEP_ALIVE_S = 75  # longer than a load balancer's usual minute, which would otherwise reuse a closed connection
THREADS_MAX = 256  # a run waits in a thread for the rollback of its conversation's earlier task


def serve(settings: GatewaySettings, *, sandbox: bool = False) -> None:
    """Serve on Kafka, or on a sandbox that ends with the standard input. Raises SettingsWrong or ContractError."""
    with ExitStack() as stack:
        listener = stack.enter_context(listen(settings.host, settings.port))
        if sandbox:
            from amends.testing import Sandbox

            stack.enter_context(Sandbox(connections=load_settings(CompensatorSettings, "compensator").connections))
            app = App(gateway := Gateway(settings))
        else:
            kafka = load_settings(KafkaSettings, "kafka")
            find_outage = partial(why_unreachable, kafka.bootstrap_servers)
            app = App(gateway := Gateway(settings), find_outage, Readiness(kafka).why_unready)
        config = uvicorn.Config(
            app,
            log_config=None,
            log_level="warning",
            access_log=False,
            ws="none",
            lifespan="off",
            proxy_headers=False,
            timeout_keep_alive=KEEP_ALIVE_S,
            timeout_graceful_shutdown=10,
        )
        server = uvicorn.Server(config)

        def stop(*_: object) -> None:
            server.should_exit = True

        async def run() -> None:
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
            try:
                await server.serve([listener])
            finally:
                await gateway.close()

        for number in (signal.SIGTERM, signal.SIGINT):  # uvicorn raises the signal again after it has shut down
            signal.signal(number, stop)
        if sandbox:
            threading.Thread(target=lambda: stop(os.read(0, 1)), daemon=True).start()
            print(f"http://127.0.0.1:{listener.getsockname()[1]}", flush=True)
        log.info("the gateway listens on %s, port %d", *listener.getsockname()[:2])
        tune_garbage_collector()
        with asyncio.Runner(loop_factory=config.get_loop_factory()) as runner:
            runner.run(run())
