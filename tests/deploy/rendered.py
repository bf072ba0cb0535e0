"""Renders the chart with given values, and looks up objects in the result."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

CHART = Path(__file__).resolve().parents[2] / "deploy" / "helm" / "amends"
RELEASE = "try"
CLUSTER = "1.30.0"
"""The Kubernetes version that helm assumes, which otherwise depends on its build."""

Object = dict[str, Any]
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # libyaml's is ten times as fast


@dataclass(frozen=True)
class Helm:
    """Runs a helm executable."""

    binary: Path

    def run(self, *arguments: str, values: Mapping[str, Any]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(self.binary), *arguments, "--kube-version", CLUSTER, "--values", "-"],
            input=yaml.safe_dump(dict(values)),
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )

    def template(self, values: Mapping[str, Any]) -> Objects:
        """Return what the chart is rendered to. Asserts that it can be."""
        done = self.run("template", RELEASE, str(CHART), "--namespace", "there", values=values)
        assert done.returncode == 0, done.stderr
        return Objects.parse(done.stdout)

    def refusal(self, values: Mapping[str, Any]) -> str:
        """Return why the chart can't be rendered. Asserts that it can't."""
        done = self.run("template", RELEASE, str(CHART), values=values)
        assert done.returncode != 0, "rendered, though it should be refused"
        return done.stderr


@dataclass(frozen=True)
class Objects:
    """Kubernetes objects."""

    all: list[Object]

    @classmethod
    def parse(cls, text: str) -> Objects:
        return cls([found for found in yaml.load_all(text, _LOADER) if found])

    def of(self, *kinds: str) -> list[Object]:
        return [found for found in self.all if found["kind"] in kinds]

    def pods(self) -> list[tuple[Object, Object]]:
        """Return each thing that makes pods, with its pod template."""
        return [(found, found["spec"]["template"]) for found in self.of("StatefulSet", "Deployment", "Job")]

    def containers(self) -> Iterator[tuple[Object, Object]]:
        """Yield each container, with what makes its pods."""
        for owner, template in self.pods():
            for container in template["spec"]["containers"]:
                yield owner, container


def environment(container: Object) -> dict[str, str]:
    """Return the variables of a container; one that comes from elsewhere says from where."""
    return {found["name"]: found["value"] if "value" in found else _from(found) for found in container["env"]}


def _from(variable: Object) -> str:
    source = variable["valueFrom"]
    if "fieldRef" in source:
        return f"field {source['fieldRef']['fieldPath']}"
    return "secret {name} {key}".format_map(source["secretKeyRef"])
