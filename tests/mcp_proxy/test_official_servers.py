"""The shipped contracts, with the real filesystem and memory servers over stdio."""

import json
import subprocess
import sys
import uuid

import pytest
from tests.mcp_proxy.deployment import OUTCOME, WORKFLOW, stdio_client

from amends.local.supervision.components import kill_tree

pytestmark = [pytest.mark.kafka, pytest.mark.redis]


@pytest.fixture
def folder(deployment):
    made = deployment.folder / "files" / uuid.uuid4().hex
    made.mkdir()
    return made


def contents(folder):
    return {path.name.partition(".undone-")[1] or path.name: path.read_bytes() for path in list(folder.iterdir())}


@pytest.mark.exhaustive
def test_a_killed_client_has_its_files_restored_and_a_newer_edit_is_kept(deployment, folder):
    before = {"notes": b"one\r\ntwo\r\n", "large": "é{x}\n".encode() * 20_000, "empty": b"", "old": b"moved"}
    for name, content in {**before, "shared": b"theirs"}.items():
        (folder / name).write_bytes(content)
    calls = [
        ("write_file", {"path": f"{folder}/shared", "content": "the agent's"}),
        ("write_file", {"path": f"{folder}/large", "content": "small"}),
        ("edit_file", {"path": f"{folder}/notes", "edits": [{"oldText": "two", "newText": "2"}]}),
        ("write_file", {"path": f"{folder.name}/notes", "content": "by a relative path"}),
        ("write_file", {"path": f"{folder}/empty", "content": "filled"}),
        ("write_file", {"path": f"{folder}/created", "content": "new"}),
        ("move_file", {"source": f"{folder}/old", "destination": f"{folder}/new"}),
    ]
    proxy = deployment.proxy_command("files", "--on-disconnect", "undo")
    command = [sys.executable, "-m", "tests.mcp_proxy.doomed_client", json.dumps(proxy), json.dumps(calls)]
    with subprocess.Popen(command, env=deployment.environment, stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout.readline() == "done\n"
            assert (folder / "large").read_text() == "small"
            (folder / "shared").write_text("a newer edit")
        finally:
            client.kill()
    deployment.until(lambda: (folder / "large").read_bytes() == before["large"])
    assert contents(folder) == {**before, "shared": b"a newer edit", ".undone-": b"new"}
    deployment.until(lambda: "files.write_file" in deployment.incidents())


def test_after_a_kill_of_the_proxy_a_session_stays_unless_it_is_to_be_undone(deployment, folder):
    environment = deployment.environment | {"AMENDS_PRODUCER__LEASE_MS": "8s"}
    for name, options in (("kept", ()), ("undone", ("--on-disconnect", "undo"))):
        (folder / name).write_text("before")
        with stdio_client(deployment.proxy_command("files", *options), environment) as client:
            client.call("write_file", path=f"{folder}/{name}", content="after")
            assert (folder / name).read_text() == "after"
            kill_tree(client.process.pid)
    deployment.until(lambda: (folder / "undone").read_text() == "before")
    assert (folder / "kept").read_text() == "after"  # its lease has expired first, in the same partition


@pytest.mark.exhaustive
def test_closing_keeps_the_work_whatever_calls_failed(deployment, folder):
    meta = {WORKFLOW: folder.name}
    reaches = deployment.watch(folder.name)
    (folder / "image").write_bytes(b"\x89PNG\xff")
    with stdio_client(deployment.proxy_command("files"), deployment.environment) as client:
        client.call("write_file", meta, path=f"{folder}/a", content="kept")
        missed = client.attempt("edit_file", meta, path=f"{folder}/a", edits=[{"oldText": "no", "newText": ""}])
        assert missed["content"][0]["text"].startswith("Could not find exact match")
        assert client.attempt("move_file", meta, source=f"{folder}/a", destination=f"{folder}/image")["isError"]
        binary = client.attempt("write_file", meta, path=f"{folder}/image", content="text")
        assert "could not be undone" in binary["content"][0]["text"]
    reaches("SUCCEEDED")
    assert contents(folder) == {"a": b"kept", "image": b"\x89PNG\xff"}


def graph(deployment):
    items = map(json.loads, (deployment.folder / "memory.jsonl").read_text().splitlines())
    return sorted(json.dumps({**item, "observations": sorted(item.get("observations", []))}) for item in items)


def test_a_reported_failure_undoes_every_tool_of_the_memory_server(deployment):
    def person(name, *observations):
        return {"name": name, "entityType": "person", "observations": observations}

    def knows(one, other):
        return {"from": one, "to": other, "relationType": "knows"}

    meta = {WORKFLOW: uuid.uuid4().hex}
    reaches = deployment.watch(meta[WORKFLOW])
    with stdio_client(deployment.proxy_command("memory", "--on-disconnect", "undo"), deployment.environment) as client:
        client.call("create_entities", entities=[person("ann", "z", "a"), person("bob", "b"), person("cy", "c")])
        client.call("create_relations", relations=[knows("ann", "bob"), knows("bob", "cy"), knows("cy", "ann")])
        assert client.request("ping", _meta={OUTCOME: "succeeded"}) == {}
        before = graph(deployment)
        client.call("create_entities", meta, entities=[person("ann"), person("dee", "d")])
        client.call("create_relations", meta, relations=[knows("ann", "bob"), knows("dee", "ann")])
        added = [{"entityName": "ann", "contents": ["a", "new"]}, {"entityName": "cy", "contents": ["too"]}]
        client.call("add_observations", meta, observations=added)
        client.call("delete_observations", meta, deletions=[{"entityName": "ann", "observations": ["z", "never"]}])
        client.call("delete_relations", meta, relations=[knows("cy", "ann"), knows("no", "one")])
        client.call("delete_entities", meta, entityNames=["bob", "nobody"])
        assert graph(deployment) != before
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
        reaches("COMPENSATED")
        assert client.attempt("create_entities", meta, entities=[person("late")])["isError"]
    assert graph(deployment) == before


@pytest.mark.exhaustive
def test_entities_that_existed_or_that_others_use_are_kept(deployment):
    meta = {WORKFLOW: uuid.uuid4().hex}
    old, used, unused = ({"name": uuid.uuid4().hex, "entityType": "note", "observations": []} for _ in range(3))
    reaches = deployment.watch(meta[WORKFLOW])
    with (
        stdio_client(deployment.commands["memory"], deployment.environment) as other,
        stdio_client(deployment.proxy_command("memory"), deployment.environment) as client,
    ):
        other.call("create_entities", entities=[old])
        client.call("create_entities", meta, entities=[old])
        client.call("create_entities", meta, entities=[unused])
        other.call("add_observations", observations=[{"entityName": old["name"], "contents": ["theirs"]}])
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
        reaches("COMPENSATED")
        meta = {WORKFLOW: uuid.uuid4().hex}
        client.call("create_entities", meta, entities=[used])
        other.call("create_relations", relations=[{"from": old["name"], "to": used["name"], "relationType": "cites"}])
        shared = graph(deployment)
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
        deployment.until(lambda: meta[WORKFLOW] in deployment.incidents())
    assert graph(deployment) == shared
    assert ["theirs" in str(shared), unused["name"] in str(shared)] == [True, False]


@pytest.mark.exhaustive
@pytest.mark.parametrize("part", ["observation", "relation"])
def test_what_the_workflow_added_and_deleted_is_kept_if_another_client_adds_it_again(deployment, part):
    meta, name = {WORKFLOW: uuid.uuid4().hex}, uuid.uuid4().hex
    if part == "observation":
        add, added = "add_observations", {"observations": [{"entityName": name, "contents": ["kept"]}]}
        deleted = {"deletions": [{"entityName": name, "observations": ["kept"]}]}
    else:
        add, added = "create_relations", {"relations": [{"from": name, "to": name, "relationType": "cites"}]}
        deleted = added
    with (
        stdio_client(deployment.commands["memory"], deployment.environment) as other,
        stdio_client(deployment.proxy_command("memory"), deployment.environment) as client,
    ):
        other.call("create_entities", entities=[{"name": name, "entityType": "note", "observations": []}])
        client.call(add, meta, **added)
        client.call(f"delete_{part}s", meta, **deleted)
        other.call(add, **added)
        shared = graph(deployment)
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
        deployment.until(lambda: meta[WORKFLOW] in deployment.incidents())
    assert graph(deployment) == shared


def test_a_copy_is_kept_while_the_overwritten_original_is_not_restored(deployment, folder):
    meta = {WORKFLOW: folder.name}
    (folder / "notes").write_text("the only notes")
    with stdio_client(deployment.proxy_command("files"), deployment.environment) as client:
        client.call("write_file", meta, path=f"{folder}/backup", content="the only notes")
        client.call("write_file", meta, path=f"{folder}/notes", content="see the backup")
        (folder / "notes").write_text("a newer edit")
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
    deployment.until(lambda: "undo_withheld" in deployment.incidents())
    assert contents(folder) == {"backup": b"the only notes", "notes": b"a newer edit"}


@pytest.mark.parametrize("name", ["files", "memory"])
def test_the_listing_is_unchanged_and_every_tool_has_a_contract(deployment, name, capfd):
    with stdio_client(deployment.commands[name], deployment.environment) as client:
        direct = client.request("tools/list")
    with stdio_client(deployment.proxy_command(name), deployment.environment) as client:
        assert client.request("tools/list") == direct
        client.call({"files": "list_allowed_directories", "memory": "read_graph"}[name])
    assert "WARNING" not in capfd.readouterr().err


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("before_kb", "added_kb"), [pytest.param(300, 0, marks=pytest.mark.exhaustive), (900, 0), (100, 400)]
)
def test_the_edit_of_a_large_file_is_undone_and_a_newer_edit_is_kept(deployment, folder, before_kb, added_kb):
    before = "first\n" + ("é" + "x" * 997 + "\n") * before_kb
    edits = [{"oldText": "first", "newText": "1st" + "y" * 1000 * added_kb}]
    meta = {WORKFLOW: folder.name}
    with stdio_client(deployment.proxy_command("files"), deployment.environment) as client:
        for name in ("shared", "own"):
            (folder / name).write_text(before)
            client.call("edit_file", meta, path=f"{folder}/{name}", edits=edits)
        newer = (folder / "shared").read_text()[:-1] + "!"
        (folder / "shared").write_text(newer)
        assert client.request("ping", _meta={**meta, OUTCOME: "failed"}) == {}
    deployment.until(lambda: folder.name in deployment.incidents())
    deployment.until(lambda: (folder / "own").read_text() == before)
    assert (folder / "shared").read_text() == newer
