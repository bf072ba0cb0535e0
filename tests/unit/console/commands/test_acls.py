"""`amends acls` prints the ACLs in a form that an operator can apply to a cluster."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from amends.console.cli.app import run
from amends.console.cli.exit_codes import OK, USAGE
from amends.kafka.access.acls import AclRole, Operation, required_acls
from amends.kafka.settings import KafkaSettings

SETTINGS = KafkaSettings(lanes=("payments", "shipping"))


@pytest.fixture(autouse=True)
def two_lanes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AMENDS_KAFKA__LANES", "payments,shipping")


def run_command(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    assert run(["acls", *arguments]) == OK
    return capsys.readouterr().out


def documents(capsys: pytest.CaptureFixture[str], *arguments: str) -> Any:
    return json.loads(run_command(capsys, *arguments, "--json"))


def test_every_acl_of_every_role_is_printed_once_as_a_command(capsys: pytest.CaptureFixture[str]) -> None:
    lines = (run_command(capsys) + run_command(capsys, "--part", "serve")).splitlines()
    parts = sorted(AclRole, key=lambda part: part is AclRole.SERVE)  # it is printed only on request
    rights = [(part, right) for part in parts for right in required_acls(part, SETTINGS)]
    assert len(lines) == len(rights) == len(set(lines))
    for line, (part, right) in zip(lines, rights, strict=True):
        words = shlex.split(line)
        assert words[:2] == ["kafka-acls", "--bootstrap-server"]
        assert words[words.index("--allow-principal") + 1] == f"User:amends-{part.value}"
        assert words[words.index(f"--{right.resource}") + 1] == right.name
        assert [words[at + 1] for at, word in enumerate(words) if word == "--operation"] == list(right.operations)
        assert ("prefixed" in words) == right.prefixed


def test_each_command_names_the_file_with_which_it_enters_a_secured_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    lines = [shlex.split(line) for line in run_command(capsys, "--command-config", "my admin.properties").splitlines()]
    assert {words[words.index("--command-config") + 1] for words in lines} == {"my admin.properties"}


def test_principals_lanes_and_the_application_id_are_those_of_the_cluster(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AMENDS_PROCESSOR__APPLICATION_ID", "fold")
    monkeypatch.setenv("AMENDS_KAFKA__TOPIC_PREFIX", "shop")
    found = documents(capsys, "--part", "processor", "--principal", "processor=User:CN=fold,O=shop")
    assert {row["principal"] for row in found} == {"User:CN=fold,O=shop"}
    assert [row["name"] for row in found if row["resource"] != "topic"] == ["fold", "fold-checkpoint-"]
    found = documents(capsys, "--part", "compensator", "--lane", "shipping")
    assert {row["name"] for row in found} == {
        "shop.ledger", "shop.undo.shipping", "dlq.shop.undo.shipping", "shop.compensator.shipping",
    }  # fmt: skip


def test_each_engine_has_its_own_changelog_and_faust_needs_no_transactions(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AMENDS_PROCESSOR__ENGINE", "faust")
    found = documents(capsys, "--part", "processor")
    (changelog,) = [row for row in found if row["name"] == "amends.processor-faust-changelog"]
    assert changelog["operations"] == ["Read", "Write", "DescribeConfigs"]
    assert not any(row["resource"] == "transactional-id" for row in found)


@pytest.mark.parametrize("options", [(), ("--lane=shipping", "--engine=faust")])
def test_serve_has_exactly_the_acls_of_its_services(
    capsys: pytest.CaptureFixture[str], options: tuple[str, ...]
) -> None:
    def list_grants(*parts: str) -> list[tuple[str, ...]]:
        rows = documents(capsys, *options, *(f"--part={part}" for part in parts))
        return [(row["resource"], row["name"], row["pattern"], each) for row in rows for each in row["operations"]]

    of_services = set(list_grants("processor", "compensator", "web-console", "notifier", "agents"))
    assert sorted(list_grants("serve")) == sorted(of_services)


def test_only_the_topics_role_creates_and_no_role_alters_or_deletes() -> None:
    for part in AclRole:
        for right in required_acls(part, SETTINGS):
            assert (Operation.CREATE in right.operations) == (part is AclRole.TOPICS)
            assert Operation.DELETE not in right.operations
    assert not {operation.value for operation in Operation} & {"Alter", "AlterConfigs", "ClusterAction", "All"}


@pytest.mark.parametrize(("engine", "other"), [("faust", "transactions"), ("transactions", "faust")])
def test_the_start_that_changes_the_engine_needs_the_others_changelog_and_to_delete_the_group(
    capsys: pytest.CaptureFixture[str], engine: str, other: str
) -> None:
    found = documents(capsys, "--refold", "--engine", engine)
    assert [(row["principal"], row["name"], row["operations"]) for row in found] == [
        ("User:amends-processor", f"amends.processor-{other}-changelog", ["Read", "Write"]),
        ("User:amends-processor", "amends-processor", ["Delete"]),
    ]


def test_read_only_roles_write_nothing_and_agents_write_no_lane() -> None:
    def writes(part: AclRole) -> set[str]:
        return {r.name for r in required_acls(part, SETTINGS) if Operation.WRITE in r.operations}

    assert writes(AclRole.CONSOLE) == writes(AclRole.TOPICS) == set()
    assert writes(AclRole.AGENTS) == writes(AclRole.DECISIONS) == {"amends.ledger"}
    assert writes(AclRole.WEB_CONSOLE) == {"amends.ledger", "amends.audit"}
    assert not any(".undo." in name and not name.startswith("dlq.") for name in writes(AclRole.COMPENSATOR))


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--lane", "payment"], "unknown lane 'payment'"),
        (["--principal", "processors=User:x"], "PART=TYPE:NAME"),
        (["--principal", "processor=x"], "PART=TYPE:NAME"),
    ],
)
def test_invalid_arguments_are_a_usage_error(
    capsys: pytest.CaptureFixture[str], arguments: list[str], words: str
) -> None:
    assert run(["acls", *arguments]) == USAGE
    assert words in capsys.readouterr().err
