"""Reads what the gate needs from a console's API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.common.config.loader import load_settings
from amends.console.cli.exit_codes import NOT_FOUND, Stop
from amends.console.client.http import ApiConnection
from amends.console.client.messages import Response, State
from amends.console.settings import SECTION, ConsoleSettings
from amends.integrations.gate.parallel import CheckFailed


class _Reply(Response):
    data: Any
    state: State


class Console:
    """The console at `url`, asked with a limit on each request's time."""

    def __init__(self, settings: ConsoleSettings, url: str, within_ms: int) -> None:
        self.url = url
        self._api = ApiConnection(url, settings.token, within_ms / 1000, alternative="", rate_limit_waits=0)

    @classmethod
    def find(cls, within_ms: int) -> Console | None:
        """Return the console that the settings name, if any. Raises SettingsWrong."""
        settings = load_settings(ConsoleSettings, SECTION)
        return None if settings.url is None else cls(settings, settings.url, within_ms)

    def read(self, path: str, query: Mapping[str, object] | None = None, *, may_be_missing: bool = False) -> Any:
        """Return a reply's `data`. Raises CheckFailed, also if the console's data is out of date."""
        try:
            reply = self._api.get(_Reply, path, query or {})
        except Stop as error:
            if may_be_missing and error.code == NOT_FOUND:
                return None
            raise CheckFailed(error.message) from None
        if not reply.state.current:
            raise CheckFailed(f"the console at {self.url} cannot read Kafka or has not caught up with it")
        return reply.data
