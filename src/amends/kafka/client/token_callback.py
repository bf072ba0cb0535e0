"""Get OAUTHBEARER tokens from a function of the user's, which an option names as `module:function`."""

from __future__ import annotations

import functools
import inspect
import math
import pkgutil
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from confluent_kafka import KafkaError

from amends.common.annotations import read_signature
from amends.common.errors import SettingsMisfit
from amends.kafka.client.auth_failures import auth_failure_tracker
from amends.kafka.errors import AccessRefused, ReadTimedOut

CALLBACK = "sasl.oauthbearer.callback"
"""An option of amends. librdkafka receives the function as `oauth_cb` instead."""
CONFIG = "sasl.oauthbearer.config"
VARIABLE = "AMENDS_KAFKA__SASL_OAUTHBEARER_CALLBACK"

EXPIRY_S_MAX = 1e11
"""A larger expiry is in milliseconds, as the MSK IAM signer returns it. In seconds it would be after the year 5000."""

_REFERENCE = re.compile(r"\w+(\.\w+)*:\w+(\.\w+)*")
_BEARER = re.compile(r"[!-~]+")


@dataclass(frozen=True, slots=True)
class Token:
    """A bearer token and its expiry, in seconds since the epoch."""

    value: str = field(repr=False)
    expires_at_s: float
    principal: str = ""
    extensions: dict[str, str] = field(default_factory=dict, repr=False)


class TokenCallback:
    """Shares one token among the clients of a process, and renews it after half of its lifetime.

    An instance is librdkafka's `oauth_cb`. It has no lock, which a fork could leave held, so two threads may renew.
    """

    def __init__(self, reference: str, config: str | None, now_s: Callable[[], float] = time.time) -> None:
        self._reference = reference
        self._config = config
        self._now_s = now_s
        self._token: Token | None = None
        self._renew_at_s = 0.0

    def __call__(self, _config: str | None = None) -> tuple[str, float, str, dict[str, str]]:
        token = self.token()
        return token.value, token.expires_at_s, token.principal, token.extensions

    def token(self) -> Token:
        """Return a token that has not expired.

        Raises:
            AccessRefused: The function cannot be imported, or does not return a token.
            ReadTimedOut: The function raised an exception. A later call may succeed.
        """
        if self._token is None or self._now_s() >= self._renew_at_s:
            try:
                self._token = self._fetch()
            except (AccessRefused, ReadTimedOut) as error:
                if self._token is None:
                    raise
                # librdkafka renews in its own thread and drops the error's text.
                auth_failure_tracker.observe(KafkaError(KafkaError._AUTHENTICATION, str(error)))
                if self._now_s() >= self._token.expires_at_s:
                    raise
            else:
                self._renew_at_s = (self._now_s() + self._token.expires_at_s) / 2
        return self._token

    def _fetch(self) -> Token:
        function = self._load()
        try:
            result = function(*([self._config] if read_signature(function).parameters else []))
        except Exception as error:
            text = f"{type(error).__name__}: {error}"
            for secret in filter(None, (self._config, self._token.value if self._token else None)):
                text = text.replace(secret, "********")
            raise ReadTimedOut(f"cannot get a token for Kafka: {self._reference} ({VARIABLE}) raised {text}") from None
        match result:
            case (str(value), int() | float() as expiry, *rest) if _BEARER.fullmatch(value) and math.isfinite(expiry):
                expires_at_s = expiry / 1000 if expiry > EXPIRY_S_MAX else float(expiry)
            case _:
                raise self._unusable("must return (token, expiry): a string without spaces, and a Unix time")
        if expires_at_s <= self._now_s():
            raise self._unusable(f"returned the expiry {expiry}, which has passed; return a Unix time, not a lifetime")
        principal, extensions, *more = [*rest, None, None]
        if isinstance(principal, str | None) and isinstance(extensions, dict | None) and not any(more):
            return Token(value, expires_at_s, principal or "", extensions or {})
        raise self._unusable("may return only a principal and a dict of SASL extensions after the expiry")

    def _load(self) -> Callable[..., object]:
        try:
            function: object = pkgutil.resolve_name(self._reference)
        except Exception as error:
            why = f"{type(error).__name__}: {error}"
            raise self._unusable(f"cannot be imported ({why}); install its module or add it to PYTHONPATH") from None
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise self._unusable("must be a synchronous function")
        return function

    def _unusable(self, why: str) -> AccessRefused:
        return AccessRefused(f"the token callback {self._reference} ({VARIABLE}) {why}")


_shared = functools.cache(TokenCallback)


def token_callback(options: Mapping[str, str]) -> TokenCallback | None:
    """Return this process's callback for these client options, or None if they name none."""
    return _shared(options[CALLBACK], options.get(CONFIG)) if CALLBACK in options else None


def check_callback_option(options: Mapping[str, str]) -> None:
    """Raise SettingsMisfit if the callback is misspelt or would not be used. Its module is imported on first use."""
    if CALLBACK not in options:
        return
    if not _REFERENCE.fullmatch(options[CALLBACK]):
        raise SettingsMisfit(f"{CALLBACK} must be MODULE:FUNCTION, such as shop.kafka_auth:msk_token", CALLBACK)
    if (options.get("sasl.mechanism") or options.get("sasl.mechanisms") or "").upper() != "OAUTHBEARER":
        raise SettingsMisfit(f"{CALLBACK} would have no effect: set AMENDS_KAFKA__SASL_MECHANISM=OAUTHBEARER", CALLBACK)
    for name, off in (("sasl.oauthbearer.method", "default"), ("enable.sasl.oauthbearer.unsecure.jwt", "false")):
        if options.get(name, off).lower() != off:
            raise SettingsMisfit(f"{CALLBACK} and {name} both supply the token; remove one", CALLBACK, name)
