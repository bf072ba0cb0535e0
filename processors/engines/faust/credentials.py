"""Translate librdkafka security options into credentials for Faust's client, aiokafka. Reject unsupported ones.

Faust's client supports these Kafka options:

- `security.protocol` and `client.id`;
- `compression.type`, which applies to all records but those of the changelog;
- SASL with PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER (a token callback, or `method=oidc` with client
  credentials and `https.ca.location`);
- CAs, certificates and keys in PEM form, `ssl.cipher.suites`, and the certificate and hostname verification options.

Options that no client uses, such as `session.timeout.ms`, get a warning, and all others stop the start with exit
code 78. The client does not re-authenticate open connections. Brokers with `connections.max.reauth.ms` close them, and
the client logs this and reconnects.
"""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Mapping
from pathlib import Path

import faust
from faust.types.auth import CredentialsT

from amends.common.config.secret_files import is_secret
from amends.kafka.client.overridden_options import IGNORED_OPTIONS
from amends.kafka.client.token_callback import CALLBACK, CONFIG, VARIABLE, token_callback
from amends.processors.engines.faust.oauth import CallbackTokenProvider, ClientCredentials, TokenProvider
from amends.processors.runtime.interfaces import EngineError

MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")

SECURITY = frozenset({
    "security.protocol", "sasl.mechanism", "sasl.mechanisms", "sasl.username", "sasl.password",
    "ssl.ca.location", "ssl.ca.pem", "ssl.certificate.location", "ssl.certificate.pem", "ssl.key.location",
    "ssl.key.pem", "ssl.key.password", "ssl.cipher.suites", "ssl.endpoint.identification.algorithm",
    "enable.ssl.certificate.verification", "sasl.oauthbearer.method", "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret", "sasl.oauthbearer.token.endpoint.url", "sasl.oauthbearer.scope",
    "sasl.oauthbearer.grant.type", "https.ca.location", CALLBACK, CONFIG,
})  # fmt: skip
OTHERS = frozenset({"client.id", "compression.type"})


class OptionRefusedError(EngineError):
    """A Kafka option is invalid or is not supported by Faust's client."""

    exit_code = 78


def check_options_supported(options: Mapping[str, str]) -> None:
    """Raise OptionRefusedError for options that Faust's client does not support. The message omits their values."""
    unknown = sorted(set(options) - SECURITY - OTHERS - IGNORED_OPTIONS.keys())
    if unknown:
        raise OptionRefusedError(
            f"the faust engine does not support these Kafka options: {', '.join(unknown)}. Its client, aiokafka, "
            f"supports {', '.join(sorted(OTHERS | SECURITY))}. Remove the unsupported options, or use "
            "AMENDS_PROCESSOR__ENGINE=transactions"
        )


def build_faust_credentials(options: Mapping[str, str]) -> CredentialsT | None:
    """Return Faust's credentials, or None for an unauthenticated plaintext connection.

    Raises:
        OptionRefusedError: An option is unsupported or a file cannot be read. The message contains no secrets.
    """
    protocol = options.get("security.protocol", "plaintext").upper().replace("-", "_")
    if protocol not in ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"):
        raise OptionRefusedError(f"the faust engine does not support security.protocol {protocol}")
    context = _context(options) if protocol.endswith("SSL") else None
    if protocol == "PLAINTEXT":
        return None
    if protocol == "SSL":
        return faust.SSLCredentials(context)
    return _sasl(options, context)


def _sasl(options: Mapping[str, str], context: ssl.SSLContext | None) -> CredentialsT:
    mechanism = options.get("sasl.mechanism") or options.get("sasl.mechanisms") or "GSSAPI"
    if mechanism.upper() not in MECHANISMS:
        raise OptionRefusedError(
            f"the faust engine does not support sasl.mechanism {mechanism}; use one of {', '.join(MECHANISMS)}"
        )
    if mechanism.upper() == "OAUTHBEARER":
        callback = token_callback(options)
        provider = CallbackTokenProvider(callback) if callback else TokenProvider(_client(options))
        return faust.OAuthCredentials(oauth_cb=provider, ssl_context=context)
    return faust.SASLCredentials(
        username=_require_option(options, "sasl.username"),
        password=_require_option(options, "sasl.password"),
        ssl_context=context,
        mechanism=mechanism.upper(),
    )


def _client(options: Mapping[str, str]) -> ClientCredentials:
    if options.get("sasl.oauthbearer.method", "default").lower() != "oidc":
        raise OptionRefusedError(
            "OAUTHBEARER with the faust engine requires sasl.oauthbearer.method=oidc and client credentials, "
            f"or {VARIABLE}"
        )
    grant = options.get("sasl.oauthbearer.grant.type", "client_credentials")
    if grant != "client_credentials":
        raise OptionRefusedError(
            f"the faust engine does not support sasl.oauthbearer.grant.type {grant}; use client_credentials"
        )
    ca = options.get("https.ca.location")
    url = _require_option(options, "sasl.oauthbearer.token.endpoint.url")
    if not url.startswith(("https://", "http://")):
        raise OptionRefusedError("sasl.oauthbearer.token.endpoint.url must begin with https:// or http://")
    return ClientCredentials(
        url=url,
        client_id=_require_option(options, "sasl.oauthbearer.client.id"),
        client_secret=_require_option(options, "sasl.oauthbearer.client.secret"),
        scope=options.get("sasl.oauthbearer.scope"),
        ca_file=None if ca in (None, "", "probe") else ca,
    )


def _require_option(options: Mapping[str, str], name: str) -> str:
    value = options.get(name)
    if not value:
        raise OptionRefusedError(f"{name} is missing: set AMENDS_KAFKA__{name.upper().replace('.', '_')}")
    return value


def _context(options: Mapping[str, str]) -> ssl.SSLContext:
    try:
        return _build_context(options)
    except (OSError, ssl.SSLError, ValueError) as error:  # a missing file or an invalid certificate
        named = ", ".join(f"{name}={value}" for name, value in options.items() if name.endswith(".location"))
        message = str(error)
        for name, value in options.items():
            message = message.replace(value, "********") if is_secret(name) and value else message
        raise OptionRefusedError(f"the certificates cannot be used ({named or 'given as PEM'}): {message}") from error


def _build_context(options: Mapping[str, str]) -> ssl.SSLContext:
    location = options.get("ssl.ca.location") or None
    folder = location is not None and Path(location).is_dir()
    context = ssl.create_default_context(
        ssl.Purpose.SERVER_AUTH,
        cafile=None if folder or location == "probe" else location,
        capath=location if folder else None,
        cadata=options.get("ssl.ca.pem") or None,
    )
    verifies = options.get("enable.ssl.certificate.verification", "true").lower() not in ("false", "0", "f", "n", "no")
    if not verifies or options.get("ssl.endpoint.identification.algorithm", "https").lower() == "none":
        context.check_hostname = False
    if not verifies:
        context.verify_mode = ssl.CERT_NONE
    if options.get("ssl.cipher.suites"):
        context.set_ciphers(options["ssl.cipher.suites"])
    _load_own_certificate(context, options)
    return context


def _load_own_certificate(context: ssl.SSLContext, options: Mapping[str, str]) -> None:
    password = options.get("ssl.key.password") or None
    certificate = options.get("ssl.certificate.location")
    key = options.get("ssl.key.location")
    pem = [options.get("ssl.certificate.pem"), options.get("ssl.key.pem")]
    if certificate:
        context.load_cert_chain(certificate, key or None, password)
    elif any(pem):
        # Python loads certificate chains only from files. This one is private and is deleted right after loading.
        with tempfile.NamedTemporaryFile("w", suffix=".pem") as file:
            file.write("\n".join(part for part in pem if part))
            file.flush()
            context.load_cert_chain(file.name, None, password)
    elif key:
        raise ValueError("ssl.key.location is set without ssl.certificate.location")
