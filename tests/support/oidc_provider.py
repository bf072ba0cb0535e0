"""A local OpenID Connect provider."""

from __future__ import annotations

import contextlib
import warnings
from operator import attrgetter
from types import SimpleNamespace

import pytest
from authlib.integrations.flask_oauth2.requests import FlaskOAuth2Request

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
    from oidc_provider_mock import User, run_server_in_thread
    from oidc_provider_mock._app import OpenIDCode

# The provider uses deprecated server-side parts of Authlib. Warnings from the console's client still fail a test.
IGNORE_PROVIDER_WARNINGS = pytest.mark.filterwarnings(
    "ignore::DeprecationWarning:oidc_provider_mock",
    r"ignore::DeprecationWarning:authlib\.(oidc\.core\.grants|oauth2\.rfc6749|common\.hooks)",
)


@contextlib.contextmanager
def running_provider(**roles):
    """Run a provider with one user, NAME@shop.test, for each argument. Yields its `url` and its `server`."""
    users = [User(sub=name, claims={"email": f"{name}@shop.test", "roles": held}) for name, held in roles.items()]
    with pytest.MonkeyPatch.context() as patch, run_server_in_thread(require_nonce=True, user_claims=users) as server:
        _adapt_to_authlib(patch)
        yield SimpleNamespace(url=f"http://localhost:{server.server_port}", server=server)


def name_issuer(patch, issuer):
    """Make the provider put this issuer in its ID tokens."""
    original = OpenIDCode.get_jwt_config
    patch.setattr(OpenIDCode, "get_jwt_config", lambda *arguments: original(*arguments) | {"iss": issuer})


def _adapt_to_authlib(patch):
    """Connect oidc-provider-mock 0.3.4 to the server-side names of Authlib 1.10. The console uses none of them."""
    if not hasattr(OpenIDCode, "get_client_claims"):  # the oldest supported Authlib
        return
    for name in ("redirect_uri", "data"):
        patch.setattr(FlaskOAuth2Request, name, property(attrgetter(f"payload.{name}")), raising=False)
    patch.setattr(OpenIDCode, "get_client_claims", lambda self, _: {"iss": self.get_jwt_config(None)["iss"]})
    patch.setattr(OpenIDCode, "resolve_client_private_key", lambda self, _: self.get_jwt_config(None)["key"])
