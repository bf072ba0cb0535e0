"""Starts and stops the parts of a console in order."""

from __future__ import annotations

import logging
import signal
from contextlib import ExitStack, closing
from pathlib import Path

import uvicorn
from pydantic import SecretStr

from amends.common.config.loader import load_settings
from amends.common.errors import SettingsWrong
from amends.common.listener import listen
from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.advisor.service import Advisor
from amends.console.advisor.settings import AdvisorSettings
from amends.console.api.services import Services
from amends.console.auth.install import UVICORN_OPTIONS
from amends.console.auth.startup import check_login
from amends.console.auth.tokens import keep_login_token
from amends.console.operations.processor_settings import load_processor_settings
from amends.console.server.app import create_app
from amends.console.server.upkeep import running_upkeep
from amends.console.settings import ConsoleSettings
from amends.console.store import Follower, Store, StoreError
from amends.console.store.audit.keeper import AuditKeeper
from amends.kafka.client.options import logger as client_logger
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import Keyring, load_keyring

SHUTDOWN_S = 20
"""How long requests in progress may take to finish after SIGTERM."""

log = logging.getLogger("amends.console")


def serve(settings: ConsoleSettings, kafka: KafkaSettings, *, rebuild: bool = False) -> None:
    """Run a console until SIGTERM or SIGINT. Does not wait for Kafka. Raises SettingsWrong."""
    keyring = load_keyring(kafka)
    signing = keyring is not None
    secret = b"" if keyring is None else keyring.derive_secret("console database")
    if keyring is not None and not keyring.can_sign:
        log.warning("decisions must be signed, but AMENDS_SIGNING__KEY_FILE is not set: every action will be refused")
    check_login(settings, host=settings.host, signing=signing)
    own_file = Path(".amends", f"console-{kafka.topic_prefix}.db")
    database = settings.database or own_file
    token_file = (database if isinstance(database, Path) else own_file).with_suffix(".login-token").absolute()
    processor = load_processor_settings(kafka)
    advisor = Advisor(load_settings(AdvisorSettings, "advisor"))
    # When a broker is down, the client logs the same error many times a second. The follower reports it once.
    client_logger.setLevel(logging.CRITICAL)
    open_schema_registry(learns=False)
    with ExitStack() as stack:
        listener = stack.enter_context(listen(settings.host, settings.port))
        store = stack.enter_context(closing(_open_store(database, kafka, keyring, processor.grace_ms)))
        token = keep_login_token(token_file) if settings.generate_login_token else ""
        if rebuild:
            store.clear()
        ledger = stack.enter_context(closing(KafkaLedger(kafka)))
        services = Services(settings, kafka, store, ledger, advisor, secret=secret)
        services.rewinds.awaits_audit = True
        app = create_app(services, signing=signing, secret=secret, login_token=token)
        options = {"log_config": None, "log_level": "warning", "ws": "none", **UVICORN_OPTIONS}
        server = uvicorn.Server(uvicorn.Config(app, timeout_graceful_shutdown=SHUTDOWN_S, **options))
        # uvicorn raises the signal again after it has shut down, which would otherwise kill the process.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: setattr(server, "should_exit", True))
        follower = Follower(store, kafka, processor.application_id)
        tune_garbage_collector()
        follower.start()
        stack.callback(follower.stop)
        keeper = AuditKeeper(store, kafka)
        keeper.start()
        stack.callback(keeper.stop)
        stack.enter_context(running_upkeep(services, app.state.access, can_decide=keyring is None or keyring.can_sign))
        host = f"[{settings.host}]" if ":" in settings.host and "[" not in settings.host else settings.host
        log.info("the console is at %s", settings.public_url or f"http://{host}:{listener.getsockname()[1]}")
        if token:
            log.info("the login token is in %s", token_file)
        server.run([listener])


def _open_store(given: Path | SecretStr, kafka: KafkaSettings, keyring: Keyring | None, grace_ms: int) -> Store:
    location = given if isinstance(given, Path) else given.get_secret_value()
    try:
        return Store(location, kafka.topics, keyring, grace_ms)
    except StoreError as error:
        raise SettingsWrong(str(error)) from None
