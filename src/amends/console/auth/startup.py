"""Refuses to start a console that strangers or agents could use without logging in.

Only the console of `amends up` or the demo can do without a login. It then refuses to start if it is reached under a
host name other than `localhost`, or if decisions are signed. With an `https` address in `public_url`, cookies are
`Secure`.

`/healthz` and `/livez` need no login and show no workflow data. `/metrics` includes tool names and amounts, so it needs
a login wherever the pages do.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from amends.common.errors import SettingsWrong
from amends.console.access_settings import AccessSettings
from amends.console.auth.tokens import read_tokens
from amends.schemas.inputs.hosts import is_loopback

_WAYS = "Set AMENDS_CONSOLE__GENERATE_LOGIN_TOKEN=true, or see `amends docs operations/console#login`"


def check_login(settings: AccessSettings, *, host: str, signing: bool) -> None:
    """Raise `SettingsWrong` unless the login settings are safe for a console that listens on `host`.

    Args:
        signing: Decisions are signed or verified in this installation.
    """
    reason = _why_login_is_needed(settings, host, signing)
    if reason and not settings.has_login:
        raise SettingsWrong(f"the console needs a login, because {reason}. {_WAYS}")
    if signing and settings.proxy_user_header and not settings.proxy_secret and _proxy_is_local(settings, host):
        raise SettingsWrong(
            "decisions are signed and the proxy runs on this host, where an agent could send the proxy's header too. "
            "Set AMENDS_CONSOLE__PROXY_SECRET, and have the proxy send it in X-Amends-Proxy-Secret"
        )
    if settings.tokens_file is not None:
        tokens = read_tokens(settings.tokens_file)
        if not (tokens or settings.oidc_issuer or settings.proxy_user_header or settings.generate_login_token):
            raise SettingsWrong(
                f"nobody could log in, because {settings.tokens_file} holds no token. "
                "Run `amends tokens create NAME --role ROLE` first"
            )


def _why_login_is_needed(settings: AccessSettings, host: str, signing: bool) -> str:
    if not is_loopback(host):
        return f"it listens on {host or 'every address'}, which is not loopback"
    if signing:
        return "decisions are signed, and an agent on this host could otherwise use the console to sign its own"
    for name in (urlsplit(settings.public_url or "").hostname, *settings.allowed_hosts):
        if name and not is_loopback(name):
            return f"it is reached as {name}, which is not loopback"
    return ""


def _proxy_is_local(settings: AccessSettings, host: str) -> bool:
    networks = [ip_network(network) for network in settings.proxy_addresses]
    own = (ip_address("127.0.0.1"), ip_address("::1"))
    return is_loopback(host) or any(
        network.network_address.is_loopback or any(address in network for address in own) for network in networks
    )
