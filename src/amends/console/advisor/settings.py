"""The advisor's settings: `AMENDS_ADVISOR__<NAME>`, or the `[advisor]` table of the settings file."""

from __future__ import annotations

import re
from typing import Self

from pydantic import Field, SecretStr, field_validator, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsMisfit
from amends.console.access_settings import check_url


class AdvisorSettings(Section):
    """Settings of the recovery advisor, which is off unless `endpoint` is set."""

    endpoint: str | None = None
    """The base URL of an OpenAI-compatible API, such as `http://localhost:11434/v1`. Setting it enables the advisor."""
    model: str | None = Field(default=None, min_length=1)
    """The name of the model to ask."""
    api_key: SecretStr | None = None
    """The key that is sent as a bearer token, if the endpoint needs one."""
    timeout_ms: int = Field(default=30_000, ge=100, le=300_000)
    """How long the endpoint may take to send its whole answer."""

    @field_validator("endpoint")
    @classmethod
    def _is_address(cls, url: str | None) -> str | None:
        return None if url is None else check_url(url).removesuffix("/chat/completions")

    @field_validator("api_key")
    @classmethod
    def _is_one_word(cls, key: SecretStr | None) -> SecretStr | None:
        if key is not None and not re.fullmatch("[!-~]+", key.get_secret_value()):
            raise ValueError("the key is empty, or contains whitespace or a non-ASCII character")
        return key

    @model_validator(mode="after")
    def _go_together(self) -> Self:
        if self.endpoint is not None and self.model is None:
            raise SettingsMisfit("the advisor needs the name of a model", "model")
        return self
