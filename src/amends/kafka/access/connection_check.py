"""The startup connection check, which tells an unreachable broker from one that rejects the client.

Every component checks its connection once, at startup. A wrong certificate, password or protocol then fails within
seconds, with an error that names the setting to change. librdkafka alone would retry forever.

An agent that fails the check gets `LedgerUnavailable` before its first call.

A `_FILE` secret is read once, at startup, and a trailing newline is ignored. An empty or unreadable file is an error,
and so is setting both forms. To rotate credentials:

- For a component's certificate, password or OAuth client secret, keep the old and the new one valid, replace the file,
  and restart the processes one at a time.
- A SCRAM user has one password per mechanism, so switch to a second user with the same ACLs, or to the other SCRAM
  mechanism.
- A new broker or Redis certificate needs nothing if the CA stays the same. Otherwise, restart the components with a
  file that holds both CAs before you change the servers.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from urllib.parse import urlsplit

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin._metadata import TopicMetadata

from amends.common.config.secret_files import is_secret
from amends.kafka.access.listener_probe import ListenerReport, probe_listener, probe_token_endpoint
from amends.kafka.client.auth_failures import is_rejection
from amends.kafka.client.fork_safety import AdminClient
from amends.kafka.client.green_threads import cooperative
from amends.kafka.client.options import TOKEN_ENDPOINT, common_options, logger
from amends.kafka.errors import AccessRefused, ReadTimedOut
from amends.kafka.settings import KafkaSettings

REQUEST_MS = 15_000
FIRST_TIMEOUT_MS = 1_000
"""The timeout of the first metadata request. It doubles with each retry."""
LOOK_AGAIN_S = 0.05
SERVERS_PROBED_MAX = 3


class ConnectionCheck:
    """An admin client that diagnoses why the brokers reject it. Not thread-safe."""

    def __init__(self, settings: KafkaSettings) -> None:
        self._settings = settings
        # A separate object avoids a reference cycle, so the client is freed together with this instance.
        self._last_error = client_error = _LastAuthError()
        options = common_options(settings)
        options["error_cb"] = client_error.observe
        self.admin = cooperative(AdminClient(options, logger=logger))

    def topics(self, deadline_ms: int = REQUEST_MS) -> dict[str, TopicMetadata]:
        """Return the topics that exist and that this client may describe.

        Raises:
            AccessRefused: A broker is reachable but rejects a client with these settings.
            ReadTimedOut: No broker responded, or the OAuth token endpoint is unavailable.
        """
        give_up_at = time.monotonic() + deadline_ms / 1000
        wait_s = FIRST_TIMEOUT_MS / 1000
        while True:
            began_at = time.monotonic()
            try:
                topics = self.admin.list_topics(timeout=max(0.001, min(wait_s, give_up_at - began_at))).topics
            except KafkaException as error:
                cause: KafkaError = error.args[0]
            else:
                return {name: topic for name, topic in topics.items() if topic.error is None}
            self.admin.poll(0)
            without_token = explain_missing_token(self._settings, self._last_error.message)
            if not without_token and (why := explain_rejection(self._settings, self._last_error.message)):
                raise AccessRefused(why)
            if time.monotonic() >= give_up_at:
                servers = self._settings.bootstrap_servers
                raise ReadTimedOut(without_token or f"the broker did not respond at {servers}: {cause.str()}")
            time.sleep(LOOK_AGAIN_S)
            wait_s = min(2 * wait_s, REQUEST_MS / 1000)


class _LastAuthError:
    """The most recent authentication or authorization error of one client."""

    message = ""

    def observe(self, error: KafkaError) -> None:
        if is_rejection(error):
            self.message = error.str()


def require_connection(settings: KafkaSettings, deadline_ms: int = REQUEST_MS) -> None:
    """Check that the brokers accept a client with these settings. Raises AccessRefused or ReadTimedOut."""
    ConnectionCheck(settings).topics(deadline_ms)


def require_connection_once(settings: KafkaSettings) -> None:
    """Like `require_connection`, but skip the check if the same servers and options have already passed it."""
    known = (settings.bootstrap_servers, tuple(sorted(settings.options.items())))
    if known not in _ACCEPTED:
        require_connection(settings)
        _ACCEPTED.add(known)


_ACCEPTED: set[tuple[str, tuple[tuple[str, str], ...]]] = set()


def option_variable(option: str) -> str:
    """Return the environment variable that sets a librdkafka option."""
    return f"AMENDS_KAFKA__{option.upper().replace('.', '_')}"


PROTOCOL = option_variable("security.protocol")
OWN_CERTIFICATE = f"{option_variable('ssl.certificate.location')} and {option_variable('ssl.key.location')}"


def explain_rejection(settings: KafkaSettings, client_error: str) -> str:
    """Return why the brokers reject the client and what to change, or "" if the cause is unknown.

    Args:
        client_error: The client's last authentication error, or "".
    """
    why = ""
    for host, port in _servers(settings)[:SERVERS_PROBED_MAX]:
        listener = probe_listener(host, port, settings.options)
        if why := _describe_mismatch(listener, settings.options):
            why = f"Kafka at {listener.address} {why}"
            break
    if not why and client_error:
        description = _describe_client_error(_sanitise(client_error, settings.options), settings.options)
        why = f"Kafka at {settings.bootstrap_servers} {description}"
    return why


def explain_missing_token(settings: KafkaSettings, client_error: str) -> str:
    """Return why the OAuth token endpoint is temporarily unavailable, or "" if that is not the problem.

    Args:
        client_error: The client's last authentication error. It stays empty for a long time if the endpoint hangs.
    """
    url = settings.options.get(TOKEN_ENDPOINT)
    if not url or _mechanism(settings.options) != "OAUTHBEARER" or (client_error and not _mentions_token(client_error)):
        return ""
    why = probe_token_endpoint(url)
    if not why:
        return ""
    return f"cannot get a token for Kafka from {urlsplit(url).hostname} ({option_variable(TOKEN_ENDPOINT)}): {why}"


def _mechanism(options: Mapping[str, str]) -> str:
    return (options.get("sasl.mechanism") or options.get("sasl.mechanisms") or "").upper()


def _mentions_token(client_error: str) -> bool:
    return "token" in client_error.lower()


def _describe_mismatch(listener: ListenerReport, options: Mapping[str, str]) -> str:
    """Describe how the client's options conflict with the listener, or return "" if they do not."""
    protocol = options.get("security.protocol", "PLAINTEXT").upper()
    mechanism = _mechanism(options) or "GSSAPI"
    with_tls = protocol.endswith("SSL")
    with_sasl = protocol.startswith("SASL")
    sasl = "SASL_" if listener.mechanisms or (with_sasl and listener.mechanisms is None) else ""
    if listener.speaks_tls and not with_tls:
        return f"uses TLS, but {PROTOCOL} is {protocol}: set it to {sasl}SSL"
    if listener.speaks_tls is False and with_tls:
        plain = "SASL_PLAINTEXT" if sasl else "PLAINTEXT"
        return f"does not use TLS, but {PROTOCOL} is {protocol}: set it to {plain}, or use the broker's TLS port"
    if with_tls and listener.certificate_error:
        return _describe_untrusted(listener.certificate_error)
    if with_tls and listener.tls_alert:
        return f"rejects this client's certificate ({listener.tls_alert}): check {OWN_CERTIFICATE}"
    if listener.mechanisms and not with_sasl:
        offered = ", ".join(listener.mechanisms)
        return f"requires SASL ({offered}), but {PROTOCOL} is {protocol}: set it to {'SASL_' + _transport(protocol)}"
    if listener.mechanisms == () and with_sasl:
        return f"has no SASL, but {PROTOCOL} is {protocol}: set it to {_transport(protocol)}, or use a SASL port"
    if listener.mechanisms and with_sasl and mechanism not in listener.mechanisms:
        offered = ", ".join(listener.mechanisms)
        return f"does not offer {mechanism}: set {option_variable('sasl.mechanism')} to one of {offered}"
    return ""


def _transport(protocol: str) -> str:
    return "SSL" if protocol.endswith("SSL") else "PLAINTEXT"


def _describe_untrusted(why: str) -> str:
    message = f"presents an untrusted certificate: {why}. "
    if "expired" in why or "not yet valid" in why:
        return message + "Renew the broker's certificate, or correct this machine's clock"
    if "mismatch" in why.lower() or "doesn't match" in why:
        return message + "Use the certificate's host name in AMENDS_KAFKA__BOOTSTRAP_SERVERS"
    return message + f"Set {option_variable('ssl.ca.location')} to the CA that signed it"


def _describe_client_error(client_error: str, options: Mapping[str, str]) -> str:
    """Describe the client's own error, and name the settings to check."""
    mechanism = _mechanism(options)
    if mechanism == "OAUTHBEARER" and _mentions_token(client_error):
        names = [f"sasl.oauthbearer.{name}" for name in ("client.id", "client.secret", "token.endpoint.url")]
        if "certificate" in client_error:
            names = ["https.ca.location", TOKEN_ENDPOINT]
        settings = ", ".join(map(option_variable, names))
        return f"was not contacted because the client has no token: {client_error}. Check {settings}"
    if mechanism == "OAUTHBEARER":
        scope = option_variable("sasl.oauthbearer.scope")
        return f"rejects the token: {client_error}. Check {scope} and the broker's audience"
    if mechanism:
        settings = f"{option_variable('sasl.username')}, {option_variable('sasl.password')}"
        return f"rejects the credentials: {client_error}. Check {settings}"
    return f"rejects this client: {client_error}. Check {PROTOCOL}, {option_variable('ssl.ca.location')}"


def _servers(settings: KafkaSettings) -> list[tuple[str, int]]:
    found: list[tuple[str, int]] = []
    for server in settings.bootstrap_servers.split(","):
        host, _, port = server.strip().rpartition("://")[2].rpartition(":")
        if host and port.isdigit():
            found.append((host.strip("[]"), int(port)))
    return found


_NOISE = re.compile(r"^\w+://\S+: | \(after [^)]*\)")


def _sanitise(client_error: str, options: Mapping[str, str]) -> str:
    """Strip librdkafka's address and timing from an error, and mask any secret that a server sent back in it."""
    message = _NOISE.sub("", client_error).strip()
    for name, value in options.items():
        if is_secret(name) and value:
            message = message.replace(value, "********")
    return message
