"""The Host check, CSRF protection, limits, headers and route rules."""

import httpx
import pytest
from fastapi import APIRouter, FastAPI
from tests.support.guarded_app import guarded, serving

from amends.common.config.loader import load_settings
from amends.console.access_settings import AccessSettings
from amends.console.auth.identity import AccessDenied, Permission
from amends.console.auth.install import protect
from amends.console.auth.limits import RateLimiter
from amends.console.auth.origins import safe_return_path
from amends.console.auth.rules import requires

pytestmark = pytest.mark.usefixtures("no_public_certificates")

PROXY = {"proxy_user_header": "X-User", "proxy_addresses": ["127.0.0.1"], "default_role": "admin"}


@pytest.fixture(params=["loopback", "proxy", "cookie"])
def browser(request):
    """A console and a client whose credentials a browser would send by itself."""
    made = guarded(**{"loopback": {}, "proxy": PROXY, "cookie": {"generate_login_token": True}}[request.param])
    client = made.client(headers={"X-User": "ann"})
    if made.login_token:
        client.post("/login", data={"token": made.login_token})
    return made, client, client.get("/api/me").json()["csrf"]


def test_a_form_with_a_file_needs_the_csrf_token_as_its_first_field(browser):
    made, client, csrf = browser
    files = {"file": ("ids.txt", f'name="csrf_token"\r\n\r\n{csrf}\r\n')}
    for data in ({}, {"csrf_token": "wrong"}):
        assert client.post("/api/retry", data=data, files=files).json()["error"] == "csrf"
    assert made.done == []
    client.post("/api/retry", data={"csrf_token": csrf}, files=files)
    assert len(made.done) == 1


def test_a_write_needs_the_csrf_token(browser):
    made, client, csrf = browser
    for data in ({}, {"csrf_token": ""}, {"csrf_token": "é" * 64}):
        assert client.post("/api/retry", data=data).json()["error"] == "csrf"
    assert client.post("/api/retry", content="{}", headers={"Content-Type": "text/plain"}).status_code == 403
    assert made.done == []
    client.post("/api/retry", data={"csrf_token": csrf}, headers={"Origin": "http://127.0.0.1"})
    client.post("/api/retry", headers={"X-CSRF-Token": csrf})
    assert len(made.done) == 2


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://other.test"},
        {"Origin": "http://127.0.0.1:9"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "same-site"},
    ],
)
def test_another_origin_cannot_write_or_log_out(browser, headers):
    made, client, csrf = browser
    assert client.post("/api/retry", json={}, headers={**headers, "X-CSRF-Token": csrf}).status_code == 403
    assert client.post("/logout", headers=headers).status_code == 403
    assert made.done == []


def test_a_session_cannot_use_json_or_the_token_of_another_session_instead():
    made = guarded(generate_login_token=True)
    one, other = made.client(), made.client()
    for client in (one, other):
        client.post("/login", data={"token": made.login_token})
    assert one.post("/api/retry", json={}).status_code == 403
    assert one.post("/api/retry", data={"csrf_token": other.get("/api/me").json()["csrf"]}).status_code == 403


def test_a_script_on_loopback_needs_no_login_and_may_name_the_operator():
    made = guarded()
    made.client().post("/api/retry?by=ann", json={})
    assert made.client(peer="192.0.2.1").post("/api/retry", json={}).status_code == 401
    assert made.done == [("retry", "ann", 2)]


@pytest.mark.parametrize("host", ["other.test", "localhost.other.test", "other.test@localhost", "192.0.2.1", "[", ""])
def test_an_unknown_host_is_refused(host):
    assert guarded().client().get("/page", headers={"Host": host}).status_code == 400


@pytest.mark.parametrize("host", ["localhost:1", "[::1]:8470", "Amends.test", "console:8470", "192.0.2.1:8470"])
def test_configured_hosts_and_addresses_are_accepted(host):
    made = guarded(generate_login_token=True, public_url="https://amends.test/", allowed_hosts=["console"])
    assert made.client().get("/healthz", headers={"Host": host}).status_code == 200


@pytest.mark.parametrize(
    ("path", "status"),
    [("/page", 200), ("/none", 404), ("/broken", 500), ("/" * 20_000, 414)],
    ids=lambda value: str(value)[:8],
)
def test_every_response_has_the_security_headers(path, status):
    response = guarded().client(raise_server_exceptions=False).get(f"http://127.0.0.1{path}")
    assert response.status_code == status
    assert "default-src 'none'" in response.headers["content-security-policy"]
    assert "unsafe" not in response.headers["content-security-policy"]
    assert response.headers["cache-control"] == "no-store"


def test_a_large_body_is_refused_whether_or_not_it_is_chunked():
    made = guarded(request_bytes_max=10_000)
    headers = {"Content-Type": "application/json"}
    with serving(made.app) as url, httpx.Client(base_url=url, headers=headers, trust_env=False, timeout=60) as client:
        assert client.post("/api/retry", content=b"x" * 10_001).status_code == 413
        assert client.post("/api/retry", content=iter([b"x" * 1_000] * 11)).status_code == 413
        client.post("/api/retry?by=ann", content=iter([b"x" * 1_000] * 10))
    assert made.done == [("retry", "ann", 10_000)]


@pytest.mark.parametrize("path", ["/rewinds", "/api/v1/rewinds"])
def test_only_an_operators_selection_may_be_larger_and_only_if_no_limit_is_configured(path):
    def is_too_large(path, size=300_000, **variables):
        env = {f"AMENDS_CONSOLE__{name}": value for name, value in variables.items()}
        settings = load_settings(AccessSettings, "console", env).model_dump(exclude_unset=True)
        return guarded(**settings).client(headers={"X-User": "ann"}).post(path, json="x" * size).status_code == 413

    assert not is_too_large(path)
    assert is_too_large(path, 8 * 1024 * 1024)
    assert is_too_large("/api/retry")
    assert is_too_large(path, REQUEST_BYTES_MAX="262144")
    assert is_too_large(path, PROXY_USER_HEADER="X-User", PROXY_ADDRESSES="127.0.0.1", DEFAULT_ROLE="viewer")


def test_a_flood_is_limited_without_blocking_pages_actions_or_probes():
    made = guarded(rate_limit_per_minute=5)
    client = made.client()
    assert [client.get("/api/me").status_code for _ in range(6)] == [200] * 5 + [429]
    assert client.get("/api/me").headers["retry-after"] == "12"
    assert client.get("/page").is_success
    assert client.post("/api/retry", json={}).is_success
    assert all(client.get("/healthz").is_success for _ in range(6))
    made.now_ms += 12_000
    assert client.get("/api/me").is_success


def test_the_gates_resource_checks_have_a_higher_limit_of_their_own():
    client = guarded(rate_limit_per_minute=1).client()
    limited = [client.get("/api/v1/holders").status_code == 429 for _ in range(51)]
    assert limited == [False] * 50 + [True]
    assert [client.get("/api/me").status_code for _ in range(2)] == [200, 429]


def test_thirty_live_pages_stay_below_the_default_limit():
    limiter = RateLimiter(AccessSettings().rate_limit_per_minute)
    for now_ms in range(0, 3_600_000, 3_000 // 30):
        limiter.charge("ann", now_ms)


def test_the_limiter_forgets_idle_callers_but_not_a_busy_one():
    limiter = RateLimiter(1, callers_max=10)
    limiter.charge("busy", 0)
    for caller in range(100):
        limiter.charge(caller, 0)
        with pytest.raises(AccessDenied):
            limiter.charge("busy", 0)
    assert len(limiter) == 10


@pytest.mark.parametrize(
    "wanted", ["//other.test", "/\\other.test", "https://other.test", "/\t/other.test", "/a\n", "/login", "", None]
)
def test_a_return_url_cannot_leave_the_console(wanted):
    assert safe_return_path(wanted) == "/"


@pytest.mark.parametrize(("method", "rules"), [("GET", []), ("POST", []), ("POST", [requires(Permission.VIEW)])])
def test_a_route_without_a_sufficient_rule_stops_the_start(method, rules):
    app, router = FastAPI(docs_url=None, redoc_url=None), APIRouter(dependencies=rules)
    router.add_api_route("/new", lambda: None, methods=[method])
    app.include_router(router, prefix="/api")
    with pytest.raises(RuntimeError, match=f"rules: {method} /api/new$"):
        protect(app, AccessSettings(), host="127.0.0.1", signing=False)
