"""Connects the callback endpoint to Kafka, and records callback results that do not arrive over HTTP."""

from __future__ import annotations

import asyncio

from amends.common.errors import SettingsWrong
from amends.kafka.access.default_broker import check_dev_server
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings, load_settings
from amends.producers.callbacks.app import CallbackDoor, Reading, SignatureCheck, TokenFinder, read_own
from amends.producers.callbacks.events import CallbackAnswer
from amends.producers.callbacks.settings import CallbackSettings
from amends.producers.execution.kafka_ledger import KafkaLedger


def endpoint_from_environment(
    read: Reading = read_own, *, check_signature: SignatureCheck | None = None, find_token: TokenFinder | None = None
) -> CallbackDoor:
    """Create the callback endpoint from the environment. It does not contact Kafka until the first callback.

    Raises:
        SettingsWrong: A setting is unknown, missing or invalid.
    """
    settings = load_settings(CallbackSettings, "callbacks")
    for name in ("token_secrets", "signing_secrets") if check_signature is None else ("token_secrets",):
        if not getattr(settings, name):
            raise SettingsWrong(f"callbacks.{name} is missing: set AMENDS_CALLBACKS__{name.upper()}")
    return CallbackDoor(_ledger(settings), settings, read, check_signature=check_signature, find_token=find_token)


def settle_callback(token: str, answer: CallbackAnswer, by: str = "a callback") -> None:
    """Record the result of the attempt that `token` identifies, when it arrives by other means than a webhook.

    The event is in the ledger when this returns. Each call creates its own Kafka client; to record many results, keep a
    `CallbackDoor` and call its `settle` method.

    Raises:
        SettingsWrong: A setting is unknown or invalid.
        UnknownToken: The token is invalid. Nothing was written.
        AnswerUnfit: The answer is for an undo and the token for a call, or vice versa. Nothing was written.
        LedgerUnavailable: The event may not have been written. It is safe to retry.
    """
    settings = load_settings(CallbackSettings, "callbacks")
    ledger = _ledger(settings)
    try:
        asyncio.run(CallbackDoor(ledger, settings).settle(token, answer, by))
    finally:
        ledger.close()


def _ledger(settings: CallbackSettings) -> KafkaLedger:
    kafka = load_settings(KafkaSettings, "kafka")
    check_dev_server(kafka, only_warns=True)
    open_schema_registry()
    return KafkaLedger(kafka, write_within_ms=settings.write_within_ms)
