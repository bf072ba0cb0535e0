"""A new installation gets a partition count that leaves room, and an existing one keeps its count."""

import contextlib
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.deploy.rendered import CHART, RELEASE, Objects, environment
from tests.support.http_server import served

VALUES = {
    "kafka": {"bootstrapServers": "kafka-1:9092"},
    "redis": {"url": "redis://redis:6379/0"},
    "compensators": {"payments": {"modules": ["shop.payments"]}},
}
NAMESPACE = "/apis/apps/v1/namespaces/there"


@contextlib.contextmanager
def cluster(directory, installed=None):
    """Serve the part of the Kubernetes API that the chart's lookups use, and yield the options for Helm."""
    answers = {"/apis/apps/v1": {"kind": "APIResourceList", "groupVersion": "apps/v1", "resources": []}}
    for kind in ("StatefulSet", "Deployment"):
        name, items = f"{kind.lower()}s", installed.of(kind) if installed else []
        resource = {"name": name, "kind": kind, "namespaced": True, "verbs": ["get", "list"]}
        answers["/apis/apps/v1"]["resources"].append(resource)
        answers[f"{NAMESPACE}/{name}"] = {"kind": f"{kind}List", "apiVersion": "apps/v1", "items": items}
        answers |= {f"{NAMESPACE}/{name}/{item['metadata']['name']}": item for item in items}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            answer = answers.get(self.path.partition("?")[0])
            self.send_response(200 if answer else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer or {}).encode())

        def log_message(self, format, *args): ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server, served(server):
        config = {
            "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
            "current-context": "mock",
        }
        (directory / "kubeconfig").touch(0o600)
        (directory / "kubeconfig").write_text(json.dumps(config))
        yield "--dry-run=server", "--kubeconfig", str(directory / "kubeconfig")


def render(helm, *options, **values):
    done = helm.run("template", RELEASE, str(CHART), "--namespace", "there", *options, values=VALUES | values)
    assert done.returncode == 0, done.stderr
    return Objects.parse(done.stdout)


def counts(made):
    return {environment(container)["AMENDS_KAFKA__PARTITIONS"] for _, container in made.containers()}


@pytest.mark.parametrize(("partitions", "count"), [(None, "64"), (8, "8"), (12, "12")])
def test_an_upgrade_keeps_the_count_of_the_installation(helm, tmp_path, partitions, count):
    with cluster(tmp_path) as options:
        installed = render(helm, *options, kafka={**VALUES["kafka"], "partitions": partitions})
    with cluster(tmp_path, installed) as options:
        upgraded = render(helm, *options, "--is-upgrade")
    assert counts(installed) == counts(upgraded) == {count}


def test_the_count_is_kept_when_the_processors_are_switched_off_and_on_again(helm, tmp_path):
    with cluster(tmp_path) as options:
        made = render(helm, *options)
    for enabled in (False, True):
        with cluster(tmp_path, made) as options:
            made = render(helm, *options, "--is-upgrade", processors={"enabled": enabled})
    assert counts(made) == {"64"}


def test_where_the_topics_may_already_exist_the_count_is_the_former_default(helm, tmp_path):
    with cluster(tmp_path) as options:
        assert counts(render(helm, *options, "--is-upgrade")) == {"8"}
        assert counts(render(helm, *options, topics={"create": "none"})) == {"8"}
        assert counts(render(helm, *options, processors={"enabled": False})) == {"8"}
    assert counts(render(helm)) == {"8"}, "a tool that only renders the chart cannot tell an upgrade from an install"
