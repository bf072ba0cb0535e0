"""Signing settings: `AMENDS_SIGNING__<NAME>`, or the `[signing]` table of the settings file."""

from __future__ import annotations

from pydantic import SecretStr

from amends.common.config.section import Section

TRUST_FILE = "AMENDS_SIGNING__TRUST_FILE"
KEY_FILE = "AMENDS_SIGNING__KEY_FILE"


class SigningSettings(Section):
    """The keys that sign and verify operator decisions. They need the `signing` extra."""

    trust_file: str | None = None
    """The public file that `amends keys init` writes. If it is set, unsigned and forged decisions are ignored. Set it
    for every component, including agents. Changes to the file take effect without a restart.
    """

    key: SecretStr | None = None
    """The PEM private key that signs decisions, usually given as `AMENDS_SIGNING__KEY_FILE`. Set it only for the
    console and for operators who write decisions to Kafka directly, and never for an agent.
    """
