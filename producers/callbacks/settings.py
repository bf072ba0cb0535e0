"""Settings of the callback endpoint, read from `AMENDS_CALLBACKS__<NAME>`."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, SecretStr, field_validator

from amends.common.config.section import Section
from amends.tools.errors import ContractError
from amends.tools.signing import standard_webhooks
from amends.tools.signing.callback_tokens import check_secrets


class CallbackSettings(Section):
    """Settings for receiving callbacks from external services.

    Attributes:
        token_secrets: The secrets for callback tokens. The first signs new tokens, and all are accepted for
            verification. Agents and compensators also read them from the environment.
        signing_secrets: The `whsec_…` secrets with which services sign their webhooks. List several during a rotation
            or for several services.
        base_url: The endpoint's external URL, such as https://amends.example.com.
        tolerance_ms: How far a webhook's timestamp may differ from the current time.
        body_bytes_max: The size limit for a webhook's body. Larger requests are rejected.
        write_within_ms: How long a ledger write may take before the endpoint answers 503, asking the service to retry.
    """

    token_secrets: tuple[SecretStr, ...] = ()
    signing_secrets: tuple[SecretStr, ...] = ()
    base_url: str = ""
    tolerance_ms: Annotated[int, Field(ge=1_000)] = standard_webhooks.TOLERANCE_MS
    body_bytes_max: Annotated[int, Field(ge=1_024, le=900_000)] = 256 * 1024
    write_within_ms: Annotated[int, Field(ge=100)] = 10_000

    @field_validator("signing_secrets")
    @classmethod
    def _are_keys(cls, secrets: tuple[SecretStr, ...]) -> tuple[SecretStr, ...]:
        for secret in secrets:
            standard_webhooks.signing_key(secret.get_secret_value())
        return secrets

    @field_validator("token_secrets")
    @classmethod
    def _are_long(cls, secrets: tuple[SecretStr, ...]) -> tuple[SecretStr, ...]:
        try:
            check_secrets([secret.get_secret_value() for secret in secrets])
        except ContractError as error:
            raise ValueError(str(error)) from None
        return secrets
