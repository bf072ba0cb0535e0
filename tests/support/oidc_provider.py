"""A local OpenID Connect provider."""

from __future__ import annotations

import contextlib
import warnings
from operator import attrgetter
from types import SimpleNamespace

import pytest
from authlib.integrations.flask_oauth2.requests import FlaskOAuth2Request

with warnings.catch_warnings(record=True):  # Authlib switches its own warnings on again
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
        for name in ("redirect_uri", "data"):  # the provider reads these, and Authlib 1.10 has removed them
            patch.setattr(FlaskOAuth2Request, name, property(attrgetter(f"payload.{name}")), raising=False)
        yield SimpleNamespace(url=f"http://localhost:{server.server_port}", server=server)


def name_issuer(patch, issuer):
    """Make the provider put this issuer in its ID tokens."""
    name = "get_client_claims" if hasattr(OpenIDCode, "get_client_claims") else "get_jwt_config"  # before Authlib 1.7
    original = getattr(OpenIDCode, name)
    patch.setattr(OpenIDCode, name, lambda *arguments: original(*arguments) | {"iss": issuer})
