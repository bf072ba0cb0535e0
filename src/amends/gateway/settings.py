"""Settings of the gateway, read from `AMENDS_GATEWAY__<NAME>`."""

from __future__ import annotations

import re
from typing import Annotated, Self

from pydantic import Field, SecretStr, model_validator

from amends.common.config.section import Section
from amends.schemas.inputs.hosts import is_loopback

USUAL_PORT = 8472


class GatewaySettings(Section):
    """Settings for `amends gateway`, which also reads those of the producer.

    Attributes:
        host: The address to listen on. Any other than loopback needs a token.
        port: The port for clients, health checks and metrics. 0 picks a free one.
        token: The bearer token of the clients, of at least 16 characters. All replicas need the same one, because it
            also signs the tickets of running calls. To rotate it, list several with commas: the first one signs, and
            all are accepted. `amends serve` runs a gateway only if this is set.
        url: The address at which the TypeScript client reaches the gateway. The gateway itself does not read it.
        runs_max: How many tasks may be open on one gateway. A further one is refused with status 429.
    """

    host: str = "127.0.0.1"
    port: Annotated[int, Field(ge=0, le=65_535)] = USUAL_PORT
    token: SecretStr | None = None
    url: str = ""
    runs_max: Annotated[int, Field(ge=1)] = 2_000

    @property
    def tokens(self) -> list[str]:
        """The accepted tokens, beginning with the one that signs."""
        return [] if self.token is None else [each.strip() for each in self.token.get_secret_value().split(",")]

    @model_validator(mode="after")
    def _is_guarded(self) -> Self:
        if not all(re.fullmatch(r"[!-~]{16,}", token) for token in self.tokens):
            raise ValueError("each token needs at least 16 ASCII characters, without spaces")
        if not self.tokens and not is_loopback(self.host):
            raise ValueError(f"anyone could write to the ledger through {self.host}: set AMENDS_GATEWAY__TOKEN")
        return self
