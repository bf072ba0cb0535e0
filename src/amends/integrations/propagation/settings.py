"""Settings for workflows that span services, read from `AMENDS_SERVICES__<NAME>`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from pydantic import Field, SecretStr, field_validator

from amends.common.config.section import Section
from amends.kafka.settings import load_settings
from amends.tools.errors import ContractError
from amends.tools.runner import mode
from amends.tools.signing.callback_tokens import SECRET_CHARACTERS_MIN


class ServiceSettings(Section):
    """Settings for passing a workflow between services.

    Attributes:
        secrets: The secrets that services share. The first signs outgoing workflow references, and all are accepted on
            incoming ones.
        request_ttl_ms: How long the reference on an outgoing HTTP request is valid.
        task_ttl_ms: How long the reference on a Celery task is valid after the task is due. Keep it shorter than the
            ledger's retention.
    """

    secrets: tuple[SecretStr, ...] = ()
    request_ttl_ms: Annotated[int, Field(ge=1_000)] = 15 * 60_000
    task_ttl_ms: Annotated[int, Field(ge=1_000)] = 24 * 3_600_000

    @field_validator("secrets")
    @classmethod
    def _are_long(cls, secrets: tuple[SecretStr, ...]) -> tuple[SecretStr, ...]:
        if any(len(secret.get_secret_value()) < SECRET_CHARACTERS_MIN for secret in secrets):
            raise ValueError(f"each secret must have at least {SECRET_CHARACTERS_MIN} characters")
        return secrets


def load_service_settings(secrets: str | Sequence[str] | None, *, needs_secret: bool) -> ServiceSettings:
    """Load the settings. `secrets`, if given, replaces the configured ones.

    Raises:
        ContractError: A secret is needed and none is set. Off mode needs none.
        SettingsWrong: A setting is unknown or invalid.
    """
    if secrets is None:
        settings = load_settings(ServiceSettings, "services")
    else:
        settings = load_settings(
            ServiceSettings, "services", secrets=[secrets] if isinstance(secrets, str) else secrets
        )
    if needs_secret and not settings.secrets and mode() != "off":
        raise ContractError(
            "No secret is set for signing workflow references. Set AMENDS_SERVICES__SECRETS to the same random string "
            "in every service, or pass secrets=[...]."
        )
    return settings
