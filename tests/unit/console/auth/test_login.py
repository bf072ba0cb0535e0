"""Startup checks, tokens, sessions, proxy login and roles."""

import json

import httpx
import pytest
from tests.support.guarded_app import guarded, serving

from amends.common.config.loader import load_settings
from amends.console.access_settings import AccessSettings
from amends.console.auth.identity import AccessDenied, Identity, build_person_from_claims
from amends.console.auth.sessions import SESSIONS_PER_USER_MAX, Session, Sessions
from amends.console.cli.app import run
from amends.console.store.database.memory import MemoryDatabase
from amends.kafka.errors import SettingsWrong

pytestmark = pytest.mark.usefixtures("no_public_certificates")

PROXY = {"proxy_user_header": "X-User", "proxy_roles_header": "X-Groups", "proxy_addresses": ["192.0.2.0/24"]}
ANN = {"X-User": "ann", "X-Groups": "staff, operator"}
SECRET = "s" * 20


@pytest.fixture
def tokens_file(tmp_path, monkeypatch):
    monkeypatch.setenv("AMENDS_CONSOLE__TOKENS_FILE", str(tmp_path / "tokens.json"))
    return tmp_path / "tokens.json"


@pytest.fixture
def create(tokens_file, capsys):
    def create(name, role, *options):
        capsys.readouterr()
        assert run(["tokens", "create", name, "--role", role, *options]) == 0
        return capsys.readouterr().out.strip()

    return create


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


@pytest.mark.parametrize(
    "exposed", [{"host": "192.0.2.1"}, {"host": "::"}, {"signing": True}, {"public_url": "https://amends.test"}]
)
def test_an_exposed_or_signing_console_needs_a_login(exposed):
    with pytest.raises(SettingsWrong, match="AMENDS_CONSOLE__GENERATE_LOGIN_TOKEN=true"):
        guarded(**exposed)
    assert guarded(**exposed, generate_login_token=True).client().get("/api/me").status_code == 401


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"OIDC_ISSUER": "https://id.test"}, "OIDC_CLIENT_ID"),
        ({"OIDC_ISSUER": "https://id.test", "OIDC_CLIENT_ID": "a"}, "PUBLIC_URL"),
        ({"OIDC_ISSUER": "http://id.test"}, "must use https"),
        ({"PROXY_USER_HEADER": "X-User"}, "PROXY_ADDRESSES"),
        ({"PROXY_USER_HEADER": "X-User", "PROXY_ADDRESSES": "::/0", "DEFAULT_ROLE": "Viewer"}, "every address"),
        ({"PROXY_ADDRESSES": "nginx"}, "nginx"),
        ({"PUBLIC_URL": "https://amends.test/console"}, "below a path"),
        ({"ALLOWED_HOSTS": "*"}, "not a host name"),
    ],
)
def test_incomplete_settings_are_explained(given, message):
    with pytest.raises(SettingsWrong, match=message):
        load_settings(AccessSettings, "console", {f"AMENDS_CONSOLE__{name}": value for name, value in given.items()})


@pytest.mark.parametrize(
    ("role", "allowed"),
    [("viewer", []), ("operator", ["retry"]), ("approver", ["approve"]), ("admin", ["retry", "approve"])],
)
def test_a_token_acts_within_its_role_and_under_its_own_name(create, tokens_file, role, allowed):
    headers = bearer(create("cfo", role))
    made = guarded(tokens_file=tokens_file)
    client = made.client(headers=headers)
    assert client.get("/api/me").is_success
    client.post("/api/retry?by=cfo")
    client.post("/api/approve")
    assert [done[:2] for done in made.done] == [(action, "token:cfo") for action in allowed]


def test_a_token_is_stored_hashed_and_not_listed(create, tokens_file, capsys):
    token = create("ci", "viewer")
    assert token[7:] not in tokens_file.read_text()
    assert tokens_file.stat().st_mode & 0o077 == 0
    run(["tokens", "list", "--json"])
    assert list(json.loads(capsys.readouterr().out)[0]) == ["name", "roles", "created_at_ms", "expires_at_ms", "lanes"]


def test_revoking_a_token_also_ends_its_sessions(create, tokens_file):
    token, other = create("ci", "viewer"), create("other", "viewer")
    client = guarded(tokens_file=tokens_file).client()
    client.post("/login", data={"token": token})
    assert client.get("/api/me").is_success
    assert run(["tokens", "revoke", "ci"]) == 0
    assert client.get("/api/me").status_code == client.get("/api/me", headers=bearer(token)).status_code == 401
    assert client.get("/api/me", headers=bearer(other)).is_success
    tokens_file.write_text("{broken")
    assert client.get("/api/me", headers=bearer(other)).status_code == 401


def test_a_token_expires(create, tokens_file):
    token = json.loads(create("ci", "viewer", "--valid-for", "1h", "--json"))
    made = guarded(tokens_file=tokens_file)
    client = made.client(headers=bearer(token["token"]))
    made.now_ms = token["created_at_ms"] + 3_599_999
    assert client.get("/api/me").is_success
    made.now_ms += 1
    assert client.get("/api/me").status_code == 401


def test_a_refused_token_command_leaves_the_file_alone(create, tokens_file):
    create("ci", "viewer")
    before = tokens_file.read_text()
    for arguments in (["CI"], ["login"], ["a b"], ["a\n"], ["new", "--valid-for", "soon"]):
        assert run(["tokens", "create", *arguments, "--role", "admin"]) == 2
    assert run(["tokens", "revoke", "none"]) == 3
    assert tokens_file.read_text() == before
    assert list(tokens_file.parent.iterdir()) == [tokens_file]


def test_an_empty_tokens_file_is_no_way_to_log_in(tokens_file):
    with pytest.raises(SettingsWrong, match="holds no token"):
        guarded(tokens_file=tokens_file)


def test_the_login_token_opens_a_session_that_returns_to_the_page_and_expires():
    made = guarded(generate_login_token=True, session_ms="1h")
    client = made.client()
    assert client.get("/page?a=b").headers["location"] == "/login?next=%2Fpage%3Fa%3Db"
    assert "set-cookie" not in client.get("/login", params={"token": made.login_token}).headers
    response = client.post("/login", data={"token": made.login_token, "next": "/page?a=b"})
    assert response.headers["location"] == "/page?a=b"
    assert client.get("/page").json()["name"] == "token:login"
    made.now_ms += 3_600_000
    polled = client.get("/page", headers={"HX-Request": "true"})
    assert (polled.status_code, polled.headers["hx-redirect"]) == (401, "/login?next=%2Fpage")


def test_a_copied_cookie_is_useless_after_logout():
    made = guarded(generate_login_token=True, public_url="https://amends.test")
    client = made.client(url="https://amends.test")
    cookie = client.post("/login", data={"token": made.login_token}).headers["set-cookie"]
    assert all(part in cookie for part in ("__Host-", "HttpOnly", "Secure", "SameSite=lax"))
    copy = made.client(url="https://amends.test", headers={"Cookie": cookie.partition(";")[0]})
    client.post("/logout", data={"csrf_token": copy.get("/api/me").json()["csrf"]})
    assert copy.get("/api/me").status_code == 401


def test_one_user_cannot_evict_the_sessions_of_others():
    sessions = Sessions(MemoryDatabase(), AccessSettings())
    for number in range(SESSIONS_PER_USER_MAX + 2):
        sessions.add(Session(Identity("bob" if number else "ann", frozenset(), "oidc", str(number)), 10 + number))
    assert [sessions.find(key, 0) is not None for key in "012"] == [True, False, True]


def test_wrong_tokens_are_limited_and_do_not_lock_out_the_right_one():
    made = guarded(generate_login_token=True)
    client = made.client()
    assert [client.post("/login", data={"token": "é"}).status_code for _ in range(21)] == [401] * 20 + [429]
    assert client.post("/login", data={"token": made.login_token}).status_code == 303


@pytest.mark.parametrize(("public", "status"), [(False, 401), (True, 200)])
def test_metrics_need_a_login_unless_they_are_public(public, status):
    made = guarded(generate_login_token=True, public_metrics=public)
    assert made.client().get("/metrics").status_code == status
    assert made.client().get("/metrics", headers=bearer(made.login_token)).is_success
    assert made.client().get("/healthz").is_success
    assert made.client().get("/openapi.json").status_code == 303


def test_the_proxy_header_counts_only_from_the_proxy():
    made = guarded(**PROXY)
    made.client(peer="::ffff:192.0.2.7").post("/api/retry?by=cfo", json={}, headers={**ANN, **bearer("the-proxys")})
    with serving(made.app) as url:
        forwarded = {**ANN, "X-Forwarded-For": "192.0.2.7"}
        assert httpx.post(f"{url}/api/retry", json={}, headers=forwarded, trust_env=False).status_code == 401
    assert made.done == [("retry", "ann", 2)]


@pytest.mark.parametrize(
    "headers", [{**ANN, "X-User": "Token:ci"}, {"X-User": "ann"}, [("X-User", "cfo"), *ANN.items()]]
)
def test_a_proxy_user_needs_one_usable_name_and_a_role(headers):
    assert guarded(**PROXY).client(peer="192.0.2.7").get("/api/me", headers=headers).status_code == 403


def test_with_signing_a_proxy_on_this_host_needs_the_secret():
    local = {**PROXY, "proxy_addresses": ["127.0.0.1"], "signing": True}
    for host in ("127.0.0.1", "::"):
        with pytest.raises(SettingsWrong, match="PROXY_SECRET"):
            guarded(**local, host=host)
    client = guarded(**local, proxy_secret=SECRET).client(headers=ANN)
    statuses = [client.get("/api/me", headers={"X-Amends-Proxy-Secret": s}).status_code for s in ("", "x", SECRET)]
    assert statuses == [401, 401, 200]


def test_with_signing_the_consoles_own_address_is_not_the_proxy():
    made = guarded(**PROXY, host="192.0.2.1", signing=True)
    assert made.client("192.0.2.1", "http://192.0.2.1").get("/api/me", headers=ANN).status_code == 401
    assert made.client("192.0.2.7", "http://192.0.2.1").get("/api/me", headers=ANN).is_success


@pytest.mark.parametrize(
    ("settings", "claims", "roles"),
    [
        ({}, {"roles": ["operator", "approver", 1, {}]}, {"operator", "approver"}),
        ({}, {"roles": "admin"}, {"admin"}),
        ({"default_role": "viewer"}, {}, {"viewer"}),
        ({"operator_groups": ["sre"]}, {"roles": ["sre", "admin"]}, {"operator"}),
        ({"oidc_roles_claim": "realm.roles"}, {"realm": {"roles": ["viewer"]}}, {"viewer"}),
        ({"oidc_roles_claim": "https://a.test/roles"}, {"https://a.test/roles": ["viewer"]}, {"viewer"}),
    ],
)
def test_roles_come_from_the_configured_claim(settings, claims, roles):
    assert build_person_from_claims({"email": "a@b.test", **claims}, AccessSettings(**settings)).roles == roles


@pytest.mark.parametrize("claims", [{"sub": "a"}, {"email": "a@b.test", "email_verified": False}, {"email": "a\u200b"}])
def test_a_missing_unverified_or_disguised_name_is_refused(claims):
    with pytest.raises(AccessDenied):
        build_person_from_claims(claims, AccessSettings(default_role="admin"))
