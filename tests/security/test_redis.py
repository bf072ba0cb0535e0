"""Secured Redis: TLS, mutual TLS, a least-privilege user, Sentinel, Cluster and rejected connections."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import signal
import subprocess
import time
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from tests.security.certificates import Authority
from tests.security.redis_servers import (
    BOSS,
    LEAST,
    ON_A_CLUSTER,
    READS,
    USER,
    WORD,
    await_answer,
    boss,
    durable,
    redis_server,
    tls_lines,
    user_line,
)
from tests.support.kafka_helpers import eventually
from tests.support.processes import free_port_with_a_bus
from tests.support.redis_cli import find_redis_cli

from amends.compensators.core.idempotency_registry import ClaimGranted, ClaimRequest, Registry, State
from amends.compensators.redis.client import create_redis_client
from amends.compensators.redis.registry import RegistryUnusable
from amends.compensators.service import startup
from amends.compensators.service.startup import opened_registry
from amends.compensators.settings import CompensatorSettings
from amends.local.supervision.child_process import free_port

pytestmark = [pytest.mark.redis, pytest.mark.sampled]

ROOT = Path(__file__).resolve().parents[2]
LEASE_MS = 5_000


def settings(port: int, scheme: str = "rediss", **more: Any) -> CompensatorSettings:
    given = {"redis_url": f"{scheme}://127.0.0.1:{port}", "redis_user": USER, "redis_password": WORD, **more}
    return CompensatorSettings.model_validate(given)


async def works(registry: Registry) -> bool:
    """Whether every verb is answered by a server."""
    key, workflow = uuid.uuid4().hex, "w"
    (answer,) = await registry.claim((ClaimRequest(key, 0, "me", LEASE_MS, workflow),))
    if not isinstance(answer, ClaimGranted) or answer.fence < 0:
        return False
    renewed = await registry.renew(key, 0, answer.fence, LEASE_MS, workflow)
    return renewed and await registry.settle(key, 0, answer.fence, State.FAILED, None, workflow)


def open_sockets() -> list[asyncio.Transport]:
    """Return the transports of the running event loop whose sockets are still open."""
    transports = asyncio.get_running_loop()._transports.values()
    return [each for each in transports if each.get_extra_info("socket").fileno() != -1]


@pytest.fixture(autouse=True)
async def sockets_are_closed() -> AsyncIterator[None]:
    """Keep the event loop running until its sockets are closed, so that a leak fails the test that caused it.

    After an error, redis-py closes a connection without waiting for the end of its TLS session.
    """
    yield
    give_up_at = time.monotonic() + 60
    while left := open_sockets():
        assert time.monotonic() < give_up_at, left
        await asyncio.sleep(0.01)


@pytest.fixture
def patient_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a loaded machine, Redis can take longer to answer than the client waits by default."""
    monkeypatch.setattr(startup, "create_redis_client", functools.partial(create_redis_client, timeout_ms=60_000))


@dataclass
class Servers:
    """Ports of TLS servers by what is odd about them, one plain, and who signed."""

    ports: dict[str, int]
    authority: Authority
    folder: Path

    def tls(self, **more: str) -> dict[str, Any]:
        return {"redis_ssl_ca_location": str(self.authority.file), **more}

    def boss(self, name: str) -> Any:
        options = {} if name == "plain" else {"ssl": True, "ssl_ca_certs": str(self.authority.file)}
        return boss(self.ports[name], **options)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    folder = tmp_path_factory.mktemp("redis")
    authority = Authority(folder, "ca")
    made = Servers(
        {name: free_port() for name in ("good", "mutual", "expired", "misnamed", "plain")}, authority, folder
    )
    own = {
        "good": authority.sign("redis"), "mutual": authority.sign("redis"),
        "expired": authority.sign("redis", expired=True), "misnamed": authority.sign("redis", host="else.example"),
    }  # fmt: skip
    users = [f"user default on >{BOSS} ~* &* +@all", user_line()]
    with contextlib.ExitStack() as stack:
        for name, port in made.ports.items():
            mutual = name == "mutual"
            wire = tls_lines(port, own[name], authority, clients=mutual) if name in own else [f"port {port}"]
            stack.enter_context(redis_server(folder / name, [*wire, *users, *durable()]))
        await_answer(made.ports["plain"])
        await_answer(made.ports["good"], ssl=True, ssl_ca_certs=str(authority.file))
        # Who is odd is asked without looking closely.
        for name in ("expired", "misnamed"):
            await_answer(made.ports[name], ssl=True, ssl_cert_reqs="none", ssl_check_hostname=False)
        me = authority.sign("me")
        await_answer(
            made.ports["mutual"], ssl=True, ssl_ca_certs=str(authority.file),
            ssl_certfile=str(me.certificate), ssl_keyfile=str(me.key),
        )  # fmt: skip
        yield made


@pytest.mark.usefixtures("patient_client")
async def test_a_least_privilege_user_runs_every_operation_over_tls_without_a_warning(
    servers: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    async with opened_registry(settings(servers.ports["good"], **servers.tls()), lambda: None) as registry:
        assert await works(registry)
        await asyncio.to_thread(servers.boss("good").script_flush)
        assert await works(registry), "a server that was started anew has no scripts"
    assert caplog.text == ""


@pytest.mark.usefixtures("patient_client")
async def test_closing_the_registry_closes_its_tls_socket(servers: Servers) -> None:
    async with opened_registry(settings(servers.ports["good"], **servers.tls()), lambda: None) as registry:
        assert await works(registry)
        assert open_sockets()
    assert open_sockets() == []


async def test_the_registry_closes_although_redis_does_not_end_the_tls_session(servers: Servers) -> None:
    with contextlib.closing(servers.boss("good")) as admin:
        pid = admin.info("server")["process_id"]
    try:
        async with opened_registry(settings(servers.ports["good"], **servers.tls()), lambda: None) as registry:
            assert await works(registry)
            os.kill(pid, signal.SIGSTOP)
        assert open_sockets(), "a stopped Redis cannot have ended the session"
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.usefixtures("patient_client")
async def test_user_and_password_may_be_in_the_url(servers: Servers) -> None:
    url = f"redis://{USER}:word-of%3Aamends%2F%25@127.0.0.1:{servers.ports['plain']}/0"
    given = CompensatorSettings.model_validate({"redis_url": url})
    async with opened_registry(given, lambda: None) as registry:
        assert await works(registry)


@pytest.mark.usefixtures("patient_client")
async def test_a_client_certificate_with_a_password_is_presented_if_redis_requires_one(servers: Servers) -> None:
    me = servers.authority.sign("amends", password="pass phrase")
    own = {
        "redis_ssl_certificate_location": str(me.certificate), "redis_ssl_key_location": str(me.key),
        "redis_ssl_key_password": "pass phrase",
    }  # fmt: skip
    async with opened_registry(settings(servers.ports["mutual"], **servers.tls(**own)), lambda: None) as registry:
        assert await works(registry)


# --- what keeps us out ------------------------------------------------------------------------------------------------


async def refused(given: CompensatorSettings, caplog: pytest.LogCaptureFixture) -> str:
    """Return what the start says of a Redis that it refuses, without a secret."""
    with caplog.at_level(logging.INFO), pytest.raises(RegistryUnusable) as raised:  # noqa: PT012
        for _ in range(5):
            async with opened_registry(given, lambda: None):
                # On a loaded machine, a connection can time out before Redis has refused it.
                assert "Timeout" in caplog.text, "it was opened"
    for secret in (WORD, BOSS, "wrong word"):
        assert secret not in f"{raised.value}{caplog.text}{given!r}"
    return str(raised.value)


async def test_a_wrong_password_an_unknown_user_and_none_at_all_are_refused_by_name(
    servers: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    port = servers.ports["plain"]
    for more in ({"redis_password": "wrong word"}, {"redis_user": "nobody"}, {"redis_user": None}):
        message = await refused(settings(port, "redis", **more), caplog)
        assert "AMENDS_COMPENSATOR__REDIS_PASSWORD" in message
    nobody = CompensatorSettings.model_validate({"redis_url": f"redis://127.0.0.1:{port}"})
    assert "AMENDS_COMPENSATOR__REDIS_USER" in await refused(nobody, caplog)


@pytest.mark.parametrize("command", LEAST)
async def test_each_minimal_permission_is_needed_and_named_when_missing(
    servers: Servers, command: str, caplog: pytest.LogCaptureFixture
) -> None:
    admin = servers.boss("plain")
    admin.execute_command("ACL", "SETUSER", USER, f"-{command}")
    try:
        message = await refused(settings(servers.ports["plain"], "redis"), caplog)
    finally:
        admin.execute_command("ACL", "SETUSER", USER, f"+{command}")
        admin.close()
    assert "the Redis user lacks permissions" in message
    assert f"+{command}" in message


async def test_a_key_prefix_outside_the_acl_is_rejected(servers: Servers, caplog: pytest.LogCaptureFixture) -> None:
    message = await refused(settings(servers.ports["plain"], "redis", registry_prefix="other"), caplog)
    assert "AMENDS_COMPENSATOR__REGISTRY_PREFIX" in message


@pytest.mark.parametrize(
    ("server", "words"),
    [
        ("expired", ("expired", "Renew the certificate")),
        ("misnamed", ("mismatch", "AMENDS_COMPENSATOR__REDIS_URL")),
        ("plain", ("does not use TLS", "AMENDS_COMPENSATOR__REDIS_URL with redis://")),
        ("mutual", ("certificate", "AMENDS_COMPENSATOR__REDIS_SSL_CERTIFICATE_LOCATION")),
    ],
)
async def test_tls_that_does_not_fit_is_refused_by_name(
    servers: Servers, server: str, words: tuple[str, ...], caplog: pytest.LogCaptureFixture
) -> None:
    message = await refused(settings(servers.ports[server], **servers.tls()), caplog)
    for word in words:
        assert word in message


async def test_an_unknown_authority_is_refused_by_name(
    servers: Servers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    other = Authority(tmp_path, "other")
    for more in ({"redis_ssl_ca_location": str(other.file)}, {}):
        message = await refused(settings(servers.ports["good"], **more), caplog)
        assert "AMENDS_COMPENSATOR__REDIS_SSL_CA_LOCATION" in message


async def test_a_plaintext_client_on_a_tls_port_gets_a_clear_error(
    servers: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    message = await refused(settings(servers.ports["good"], "redis"), caplog)
    assert "requires TLS: start AMENDS_COMPENSATOR__REDIS_URL with rediss://" in message


# --- sentinels --------------------------------------------------------------------------------------------------------

SENTINEL_USER = "user amends on >sentinel-word resetchannels -@all +sentinel|masters +sentinel|get-master-addr-by-name"


@dataclass
class Watched:
    """A primary, its replica, and the sentinel that watches them; all of them speak TLS where the scheme says so."""

    scheme: str
    primary: subprocess.Popen[bytes]
    ports: dict[str, int]
    authority: Authority

    def boss(self, name: str) -> Any:
        return boss(self.ports[name], **_trusting(self.scheme, self.authority))

    def settings(self, service: str = "registry", **more: object) -> CompensatorSettings:
        url = f"{self.scheme}+sentinel://127.0.0.1:{free_port()},127.0.0.1:{self.ports['sentinel']}/{service}"
        sentinel = {"redis_sentinel_user": USER, "redis_sentinel_password": "sentinel-word"}
        own: dict[str, object] = {"redis_user": USER, "redis_password": WORD}
        if self.scheme == "rediss":
            own["redis_ssl_ca_location"] = str(self.authority.file)
        return CompensatorSettings.model_validate({"redis_url": url, **own, **sentinel, **more})


def _trusting(scheme: str, authority: Authority) -> dict[str, object]:
    return {"ssl": True, "ssl_ca_certs": str(authority.file)} if scheme == "rediss" else {}


@pytest.fixture(params=["redis", "rediss"])
def watched(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Watched]:
    scheme, authority = str(request.param), Authority(tmp_path, "ca")
    own, trusting = authority.sign("redis"), _trusting(scheme, authority)
    ports = {name: free_port() for name in ("primary", "replica", "sentinel")}
    # By `tls-replication` replicas speak so to their primary, and sentinels to both.
    wire = {
        name: [*tls_lines(port, own, authority), "tls-replication yes"] if trusting else [f"port {port}"]
        for name, port in ports.items()
    }
    users = [f"user default on >{BOSS} ~* &* +@all", user_line(), f"masterauth {BOSS}", *durable()]
    sentinel = [
        *wire["sentinel"], f"user default on >{BOSS} ~* &* +@all", SENTINEL_USER,
        f"sentinel monitor registry 127.0.0.1 {ports['primary']} 1", f"sentinel auth-pass registry {BOSS}",
        "sentinel down-after-milliseconds registry 700", "sentinel failover-timeout registry 4000",
    ]  # fmt: skip
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(redis_server(tmp_path / "primary", [*wire["primary"], *users]))
        await_answer(ports["primary"], **trusting)
        follows = [*wire["replica"], f"replicaof 127.0.0.1 {ports['primary']}", "repl-diskless-sync-delay 0"]
        stack.enter_context(redis_server(tmp_path / "replica", [*follows, *users]))
        await_answer(ports["replica"], **trusting)
        made = Watched(scheme, primary, ports, authority)
        with contextlib.closing(made.boss("replica")) as replica:
            eventually(lambda: replica.info("replication")["master_link_status"] == "up")
        stack.enter_context(redis_server(tmp_path / "sentinel", sentinel, sentinel=True))
        await_answer(ports["sentinel"], **trusting)
        with contextlib.closing(made.boss("sentinel")) as asked:
            eventually(lambda: _replicas_of(asked) == 1)
        yield made


def _replicas_of(sentinel: Any) -> int:
    return int(sentinel.sentinel_masters()["registry"]["num-slaves"])


@pytest.mark.usefixtures("patient_client")
async def test_with_sentinels_the_registry_continues_on_the_new_primary(
    watched: Watched, caplog: pytest.LogCaptureFixture
) -> None:
    async with opened_registry(watched.settings(), lambda: None) as registry:
        assert await works(registry)
        assert caplog.text == "", "a sentinel that is away, of several, is no news"
        watched.primary.kill()
        assert await registry.claim((ClaimRequest("k", 0, "me", LEASE_MS, "w"),)) == (ClaimGranted(-1),), (
            "the read back decides"
        )
        give_up_at = time.monotonic() + 60
        while not await works(registry):
            assert time.monotonic() < give_up_at, "no failover"
            await asyncio.sleep(0.1)
    with contextlib.closing(watched.boss("replica")) as replica:
        assert replica.info("replication")["role"] == "master"
    assert "is back" in caplog.text


async def test_an_unknown_sentinel_service_and_wrong_passwords_are_rejected(
    watched: Watched, caplog: pytest.LogCaptureFixture
) -> None:
    message = await refused(watched.settings("registri"), caplog)
    assert "know no service 'registri', only registry" in message
    message = await refused(watched.settings(redis_sentinel_password="wrong word"), caplog)
    assert "AMENDS_COMPENSATOR__REDIS_SENTINEL_PASSWORD" in message
    message = await refused(watched.settings(redis_password="wrong word"), caplog)
    assert "AMENDS_COMPENSATOR__REDIS_PASSWORD" in message


# --- a cluster --------------------------------------------------------------------------------------------------------


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Servers]:
    """Three primaries that speak TLS, among themselves too."""
    console = find_redis_cli()
    authority = Authority(tmp_path, "ca")
    own, ports = authority.sign("redis"), [free_port_with_a_bus() for _ in range(3)]
    least = user_line(commands=(*LEAST, *READS, *ON_A_CLUSTER))
    lines = [f"user default on >{BOSS} ~* &* +@all", least, *durable(), "cluster-enabled yes", "tls-cluster yes"]
    tls: dict[str, object] = {"ssl": True, "ssl_ca_certs": str(authority.file)}
    with contextlib.ExitStack() as stack:
        for port in ports:
            stack.enter_context(redis_server(tmp_path / str(port), [*tls_lines(port, own, authority), *lines]))
        for port in ports:
            await_answer(port, **tls)
        nodes = [f"127.0.0.1:{port}" for port in ports]
        create = [console, "--tls", "--cacert", str(authority.file), "-a", BOSS, "--cluster", "create", *nodes]
        subprocess.run([*create, "--cluster-yes"], check=True, capture_output=True, timeout=60)
        for port in ports:
            with contextlib.closing(boss(port, **tls)) as client:
                eventually(lambda client=client: client.execute_command("CLUSTER INFO")["cluster_state"] == "ok")  # type: ignore[misc]
        yield Servers({"first": ports[0]}, authority, tmp_path)


@pytest.mark.usefixtures("patient_client")
async def test_a_cluster_with_tls_and_a_least_privilege_user_serves_many_workflows(
    cluster: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    given = settings(cluster.ports["first"], redis_cluster=True, **cluster.tls())
    async with opened_registry(given, lambda: None) as registry:
        claims = [registry.claim((ClaimRequest(f"k{n}", 0, "me", LEASE_MS, f"w{n}"),)) for n in range(30)]
        for (answer,) in await asyncio.gather(*claims):
            assert isinstance(answer, ClaimGranted)
            assert answer.fence > 0
        assert await works(registry)
    assert caplog.text == ""
    wrong = settings(cluster.ports["first"], redis_cluster=True, **cluster.tls(redis_password="wrong word"))
    message = await refused(wrong, caplog)
    assert "AMENDS_COMPENSATOR__REDIS_PASSWORD" in message


def test_the_documents_show_the_user_of_these_tests() -> None:
    page = (ROOT / "docs" / "operations" / "security.md").read_text()
    assert user_line(word="…") in page
    assert " ".join(f"+{command}" for command in ON_A_CLUSTER) in page
    assert SENTINEL_USER.replace("sentinel-word", "…") in page
