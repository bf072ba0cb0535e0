"""OIDC login against a local provider."""

import base64
import hashlib
import io
import json
from urllib.parse import parse_qsl

import httpx
import pytest
from tests.support.guarded_app import guarded
from tests.support.oidc_provider import IGNORE_PROVIDER_WARNINGS, name_issuer, running_provider
from werkzeug import Response

from amends.console.access_settings import AccessSettings
from amends.console.auth.identity import map_roles
from amends.console.store.database.memory import MemoryDatabase

pytestmark = [IGNORE_PROVIDER_WARNINGS, pytest.mark.usefixtures("no_public_certificates")]


@pytest.fixture(scope="module")
def provider():
    with running_provider(ann=["operator"], eve=[]) as running:
        yield running


def browser_for(issuer, database=None, **more):
    settings = {"oidc_client_id": "amends", "oidc_client_secret": "hush-hush", "public_url": "http://127.0.0.1"}
    return guarded(oidc_issuer=issuer, database=database, **settings, **more).client()


def authorize(client, user="ann", wanted="/page?a=b", **changed):
    """Log in at the provider, and return the URL to which it sends the browser."""
    url = httpx.URL(client.get("/login/oidc", params={"next": wanted}).headers["location"])
    form = {"sub": user} if user else {"action": "deny"}
    return httpx.post(url.copy_merge_params(changed), data=form, trust_env=False, timeout=60).headers["location"]


@pytest.mark.parametrize(("wanted", "opened"), [("/page?a=b", "/page?a=b"), ("//other.test", "/")])
def test_a_login_gives_the_name_and_roles_and_returns_to_the_page(provider, wanted, opened):
    client = browser_for(provider.url)
    assert client.get(authorize(client, wanted=wanted)).headers["location"] == opened
    me = client.get("/api/me").json()
    assert (me["name"], me["roles"]) == ("ann@shop.test", ["operator"])


def test_a_login_that_starts_at_one_replica_ends_at_another(provider):
    database = MemoryDatabase()
    first, second = (browser_for(provider.url, database) for _ in range(2))
    callback = authorize(first)
    second.cookies = first.cookies
    assert second.get(callback).headers["location"] == "/page?a=b"
    first.cookies = second.cookies
    assert first.get("/api/me").json()["name"] == "ann@shop.test"


def test_the_code_is_redeemed_with_the_pkce_verifier(provider):
    inner, seen = provider.server.app, {}

    def recording(environ, start_response):
        body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        seen.update(parse_qsl(f"{environ['QUERY_STRING']}&{body.decode()}"))
        return inner({**environ, "wsgi.input": io.BytesIO(body)}, start_response)

    client = browser_for(provider.url)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(provider.server, "app", recording)
        client.get(authorize(client))
    digest = hashlib.sha256(seen["code_verifier"].encode()).digest()
    assert seen["code_challenge"] == base64.urlsafe_b64encode(digest).decode().rstrip("=")


@pytest.mark.parametrize(
    ("how", "status"), [({"state": "é"}, 400), ({"nonce": "other"}, 502), ({"user": "eve"}, 403), ({"user": ""}, 401)]
)
def test_a_wrong_state_or_nonce_no_role_or_a_denial_opens_no_session(provider, how, status):
    client = browser_for(provider.url)
    assert client.get(authorize(client, **how)).status_code == status
    assert client.get("/api/me").status_code == 401


def test_an_id_token_of_another_issuer_opens_no_session(provider, monkeypatch):
    name_issuer(monkeypatch, "http://other.test")
    client = browser_for(provider.url)
    assert client.get(authorize(client)).status_code == 502
    assert client.get("/api/me").status_code == 401


@pytest.mark.parametrize(("subject", "status"), [("eve", 200), ("ann", 401)])
def test_groups_from_userinfo_count_only_if_it_describes_the_same_user(provider, monkeypatch, subject, status):
    inner = provider.server.app
    userinfo = Response(json.dumps({"sub": subject, "groups": ["operator"]}), mimetype="application/json")

    def answering(environ, start_response):
        return (userinfo if environ["PATH_INFO"] == "/userinfo" else inner)(environ, start_response)

    monkeypatch.setattr(provider.server, "app", answering)
    client = browser_for(provider.url, oidc_roles_claim="groups")
    client.get(authorize(client, "eve"))
    assert client.get("/api/me").status_code == status


def test_a_callback_works_only_once_and_only_in_its_own_browser(provider, caplog):
    client = browser_for(provider.url)
    callback = authorize(client)
    cookies = dict(client.cookies)
    client.cookies.clear()
    assert client.get(callback).status_code == 400
    pending = {"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())}
    assert client.get(callback, headers=pending).status_code == 303
    again = client.get(callback, headers=pending)
    assert again.status_code == 502
    assert "hush-hush" not in again.text + caplog.text


def test_a_provider_without_discovery_gives_a_clear_error(provider):
    response = browser_for(f"{provider.url}/wrong").get("/login/oidc")
    assert response.status_code == 502
    assert f"{provider.url}/wrong" in response.text


@pytest.mark.parametrize("user", ["ann", "eve"])
def test_the_provider_asks_who_is_logging_in_after_a_logout_or_a_refusal(provider, user, caplog):
    def asks():
        return "prompt=login" in client.get("/login/oidc").headers["location"]

    client = browser_for(provider.url)
    assert not asks()
    client.get(authorize(client, user))
    if user == "ann":
        client.post("/logout", headers={"X-CSRF-Token": client.get("/api/me").json()["csrf"]})
    assert (asks(), "none of these groups has a role" in caplog.text) == (True, user == "eve")
    client.get(authorize(client))
    assert not asks()


def test_a_group_matches_with_its_whole_path():
    settings = AccessSettings(operator_groups=("sre",), approver_groups=("/finance",))
    assert map_roles(["/sre", "/finance"], settings) == {"operator", "approver"}
    assert map_roles(["/guests/sre"], settings) == set()
