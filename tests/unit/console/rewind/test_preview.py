"""What a selection reaches, what its preview shows, and who may start it."""

import pytest
from starlette.testclient import TestClient
from tests.support.empty_stores import DATABASES

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, BulkFilter
from amends.console.decisions.planning.plan import Conflict
from amends.console.rewind import selection
from amends.console.rewind.limits import ALONE_WITHIN_MS
from amends.console.rewind.model import MemberQuery, Selection
from amends.console.server.app import create_app
from amends.console.store import AuditQuery, WorkflowQuery
from amends.kafka.errors import KafkaFault
from amends.producers import workflow
from amends.tools import compensable, unclassified

BOTH = pytest.mark.parametrize("database", DATABASES)


def ready(service, rewind):
    return {each.workflow_id for each in service.members(rewind.id).rows if each.status == "ready"}


def skipped(rewind):
    return {each.cause.value: each.examples for each in rewind.skipped}


def later(service, rewind):
    members = service.members(rewind.id, MemberQuery(with_later=True)).rows
    return {each.workflow_id: [use.workflow_id for use in each.later] for each in members}


@BOTH
def test_every_condition_narrows_the_selection_without_reading_the_ledger(bench, service):
    bench.run("a", release="v7", tenant="acme")
    second_ms = bench.pipeline.now_ms
    bench.run("b", (bench.set, "ada", 1), release="v7")
    bench.run("c", release="v6", agent="good")
    bench.evict()
    for conditions, expected in [
        ({}, "ab"),
        ({"agent": None, "release": "v6"}, "c"),
        ({"tenant": "acme", "release": "v7"}, "a"),
        ({"tool": "shop.set"}, "b"),
        ({"tool": "shop.set ", "agent": "\u00a0bad"}, "b"),
        ({"since_ms": second_ms}, "b"),
        ({"before_ms": second_ms}, "a"),
        ({"ids": ("a", "c")}, "ac"),
    ]:
        assert ready(service, bench.preview(service, **conditions)) == set(expected), conditions
    assert bench.reads == 0
    assert [row.release for row in bench.store.workflows(WorkflowQuery(release="v6")).rows] == ["v6"]
    nothing = bench.preview(service, agent="Bad")
    assert nothing.message.startswith("No workflow matches")
    with pytest.raises(Refused, match="nothing to rewind"):
        service.start(nothing.id, 1, "ann", "wrong")


@pytest.mark.parametrize(
    ("wanted", "why"),
    [
        (Selection(agent="bad"), "period"),
        (Selection(agent="", since_ms=1), "agent is empty"),
        (Selection(since_ms=5, before_ms=5), "ends before"),
        (Selection(ids=("a\0",)), "null"),
        (Selection(ids=tuple(map(str, range(20_001)))), "20,000"),
    ],
)
def test_an_unbounded_or_malformed_selection_is_refused(service, wanted, why):
    with pytest.raises(Refused, match=why):
        service.preview(wanted, "ann")


def test_a_console_that_is_behind_makes_no_preview(bench, service):
    bench.store.progress.is_followed = True
    bench.store.progress.fail("no broker answers")
    with pytest.raises(KafkaFault, match="no broker answers"):
        bench.preview(service)


def test_whatever_is_out_of_reach_is_listed_with_its_cause(bench, service):
    bench.run("expired")
    bench.oldest_offset = 1
    with bench.pipeline.failing(id="failed"):
        bench.charge("failed")
    bench.pipeline.work(1)
    with workflow("parent", agent="good"):
        bench.run("child")
    with workflow("empty", agent="bad"):
        pass
    bench.run("reused")
    bench.evict()
    bench.run("reused")
    with workflow("running", agent="bad"):
        bench.charge("running")
        by_id = bench.preview(service, ids=("expired", "failed", "child", "empty", "reused", "running", "typo"))
        by_period = bench.preview(service, since_ms=bench.began_ms - 1)
    assert skipped(by_id) == {
        "unknown-id": ("typo",),
        "earlier-run": ("reused",),
        "expired": ("expired",),
        "running": ("running",),
        "rolled-back": ("failed",),
        "parent-not-selected": ("child",),
        "no-effects": ("empty",),
    }
    assert (by_id.count, by_id.notices, by_period.count) == (1, (), 2)
    assert "The ledger is complete only from" in by_period.notices[0]
    assert skipped(bench.preview(service, ids=("parent",), agent="bad")) == {"not-matched": ("parent",)}


def test_a_workflow_that_started_before_the_period_and_acted_in_it_is_listed(bench, service):
    with workflow("long", agent="bad"):
        bench.pipeline.pass_by(10)
        bench.charge("long")
    assert skipped(bench.preview(service, since_ms=bench.began_ms + 5)) == {"started-earlier": ("long",)}


def test_calls_that_cannot_be_undone_are_counted_separately(bench, service):
    hold = bench.bank.tool("shop.hold", window="1h")

    @unclassified("shop.mystery")
    def mystery() -> None: ...

    bench.run(
        "w", (bench.charge, "a", 5), (bench.charge, "b", 6, "USD"), (hold, "c", 70), (bench.email, "d"), (mystery,)
    )
    bench.evict()
    impact = bench.preview(service).impact
    assert [(each.tool, each.fate, each.totals.calls) for each in impact.tools] == [
        ("shop.charge", "to-undo", 2),
        ("shop.email", "irreversible", 1),
        ("shop.hold", "window-closed", 1),
        ("shop.mystery", "no-contract", 1),
    ]
    assert (impact.to_undo.amounts, impact.cannot_undo.amounts) == ({"EUR": "5", "USD": "6"}, {"EUR": "70"})


@pytest.mark.parametrize(
    ("options", "undo_takes", "chain"),
    [({"resources": ["input.seat"]}, "input.seat", 1), ({}, "output", 1), ({}, "input.seat", 3)],
    ids=["declared resources", "an undo by generated id", "neither"],
)
def test_an_id_that_all_workflows_name_orders_them_unless_it_is_only_read(bench, service, options, undo_takes, chain):
    @compensable("shop.book", **options)
    def book(account: str, seat: int) -> str:
        return f"booking_{seat}0000"

    @book.undo(arguments={"target": undo_takes}, idempotency="neither")
    def cancel(target: object) -> None: ...

    for seat in range(3):
        bench.run(f"w{seat}", (book, "acct_123456", seat))
    assert bench.preview(service).longest_chain == chain


def test_transactions_of_one_database_are_counted_and_ordered_by_table(bench, service):
    @compensable("postgres.transaction", resources=["input.database"])
    def commit(database: str, tables: dict) -> None: ...

    @commit.undo(arguments={"database": "input.database"}, idempotency="neither")
    def revert(database: str) -> None: ...

    for name, table in [("a", "orders"), ("b", "stock"), ("c", "orders"), ("good", "stock")]:
        rows = {table: {"inserted": 1, "updated": 2, "deleted": 0}}
        bench.run(name, (commit, "shop", rows), agent="good" if name == "good" else "bad")
    preview = bench.preview(service)
    assert (preview.longest_chain, preview.impact.to_undo.rows, later(service, preview)) == (2, 9, {"b": ["good"]})
    assert preview.warning.startswith("A database undo cannot see")
    assert preview.warning in bench.service().preview(Action.UNDO, BulkFilter(agent="bad"), "ann").notices


@pytest.mark.parametrize("tool", ["set", "overwrite"])
def test_workflows_that_wrote_in_turns_are_skipped_if_their_undos_do_not_compare(bench, service, tool):
    write = getattr(bench, tool)
    with workflow("a", agent="bad"):
        write("x", 1)
        bench.run("b", (write, "x", 2), (write, "y", 1), detached=True)
        write("y", 2)
    preview = bench.preview(service)
    assert (preview.count, set(skipped(preview))) == ((2, set()) if tool == "set" else (0, {"interleaved"}))


@BOTH
def test_later_workflows_outside_the_selection_and_those_left_out_are_shown(bench, service):
    bench.run("earlier", (bench.set, "bob", 9), agent="good")
    bench.run("w1", (bench.set, "cy", 1))
    bench.run("w2", (bench.set, "cy", 2), (bench.set, "ada", 1))
    bench.run("w3", (bench.set, "bob", 1))
    bench.run("w4", (bench.set, "bob", 2))
    bench.run("good", (bench.set, "ada", 2), agent="good")
    preview = bench.preview(service)
    assert (later(service, preview), preview.with_later) == ({"w2": ["good"]}, 1)
    assert later(service, service.leave_out(preview.id, "ann", workflow_ids=["w4"]))["w3"] == ["w4"]
    with pytest.raises(Refused, match="no workflow 'w5'"):
        service.leave_out(preview.id, "ann", workflow_ids=["w5"])
    final = service.leave_out(preview.id, "ann", put_back=["w4"], with_later=True)
    assert (ready(service, final), final.with_later) == ({"w3", "w4"}, 0)
    with pytest.raises(Conflict):
        service.start(preview.id, preview.version, "ann", "a stale page")
    bench.rewind(service, final)
    assert bench.records == {"ada": 2, "bob": 9, "cy": 2}
    with pytest.raises(Conflict):
        service.leave_out(preview.id, "ann", put_back=["w1"])


def test_a_preview_says_if_it_has_not_compared_every_later_workflow(bench, service, monkeypatch):
    monkeypatch.setattr(selection, "SCANNED_MAX", 1)
    hold = bench.bank.tool("shop.hold", call={"resources": ["input.order"]})
    for name, order in [("w", "seat"), ("same", "seat"), ("other", "a"), ("third", "b")]:
        bench.run(name, (hold, order), agent="bad" if name == "w" else "good")
    preview = bench.preview(service)
    assert (later(service, preview), "compared only by" in preview.notices[0]) == ({"w": ["same"]}, True)


@pytest.mark.parametrize("limit", [{"rewind_alone_workflows_max": 2}, {"rewind_alone_amounts_max": {"eur": "50"}}])
class TestTwoPeople:
    @pytest.fixture
    def service(self, bench, limit):
        for name in "abcd":
            bench.run(name)
        return bench.rewinds(**limit)

    def test_even_a_trial_waits_for_a_second_operator(self, bench, service):
        preview = bench.preview(service)
        assert preview.second_person
        with pytest.raises(Refused, match="not a person"):
            service.start(preview.id, 1, "token:ci", "wrong")
        assert {bench.rewind(service, preview, by, limit=1).status for by in ("ann", " ANN")} == {"needs-second"}
        with pytest.raises(Refused, match="not a person"):
            service.start(preview.id, 1, "token:ann", "wrong")
        with pytest.raises(Conflict):
            service.resume(preview.id, "ann")
        assert not bench.bank.refunds
        assert (bench.rewind(service, preview, "bob").status, bench.bank.refunds) == ("paused", {"d": 1})
        assert [(each.by, each.attributes["confirmed_by"]) for each in bench.decisions()] == [("ann", "bob")]

    @BOTH
    def test_the_audit_trail_names_both_operators_whichever_continues(self, bench, service):
        preview = bench.preview(service)
        for by in ("ann", "bob"):
            bench.rewind(service, preview, by, limit=1)
        for by in ("bob", "eve", "ann"):
            service.resume(preview.id, by, limit=1)
            bench.settle(service)
        assert [
            (row.bulk_id, row.by, row.note) for row in reversed(bench.store.audit(AuditQuery(action="undo")).rows)
        ] == [
            (preview.id, "ann", "confirmed by bob"),
            (preview.id, "bob", "started by ann; confirmed by bob"),
            (preview.id, "eve", "started by ann; confirmed by bob"),
            (preview.id, "ann", "confirmed by bob"),
        ]
        found = {
            by: len(bench.store.audit(AuditQuery(by, action="undo")).rows) for by in ("ann", "bob", "eve", "bo", "%")
        }
        assert found == {"ann": 4, "bob": 4, "eve": 1, "bo": 0, "%": 0}

    def test_changing_the_selection_voids_the_first_signature(self, bench, service):
        preview = service.leave_out(bench.preview(service).id, "ann", workflow_ids=["a"])
        bench.rewind(service, preview)
        changed = service.leave_out(preview.id, "bob", put_back=["a"])
        assert (bench.rewind(service, changed, "bob").status, bench.bank.refunds) == ("needs-second", {})

    @BOTH
    def test_small_rewinds_add_up_for_a_day(self, bench, service):
        first, second = (bench.preview(service, ids=tuple(names)) for names in ("ab", "cd"))
        assert bench.rewind(service, first, "token:ann").status == "finished"
        assert bench.rewind(service, second, "ann").status == "needs-second"
        bench.pipeline.pass_by(ALONE_WITHIN_MS)
        assert bench.rewind(service, bench.preview(service, ids=("c", "d")), "ann").status == "finished"
        service.delete_expired()
        assert [each.status for each in service.recent()] == ["finished", "finished"]


def test_rows_that_another_key_has_signed_are_not_run(bench):
    bench.run("w")
    forger, service = bench.rewinds(), bench.rewinds(b"secret")
    preview = forger.start(bench.preview(forger).id, 1, "ann", "wrong")
    bench.settle(service)
    with pytest.raises(Refused, match="another signing key"):
        service.get(preview.id)
    assert (bench.decisions(), service.recent()) == ([], [])


def test_a_rewind_through_the_api(bench):
    for name in "abc":
        bench.run(name)
    bench.sync()
    services = bench.console()
    client = TestClient(create_app(services), base_url="http://localhost/api/v1", client=("127.0.0.1", 1))
    assert client.post("/rewinds", json={"selection": {"since_ms": 1, "agnet": "bad"}}).status_code == 422
    assert client.get("/rewinds/rw0").status_code == 404
    path = "/rewinds/" + client.post("/rewinds", json={"selection": {"since_ms": 1}}).json()["data"]["id"]
    first = client.get(f"{path}/members", params={"limit": 2}).json()
    rest = client.get(f"{path}/members", params={"after": first["next"]}).json()
    assert ([each["workflow_id"] for each in first["items"] + rest["items"]], rest["total"]) == (["c", "b", "a"], 3)
    assert client.post(f"{path}/leave-out", json={"workflow_ids": ["b"]}).json()["data"]["version"] == 2
    assert client.post(f"{path}/start", json={"version": 1, "reason": "wrong"}).status_code == 409
    assert client.post(f"{path}/start", json={"version": 2}).status_code == 422
    assert client.post(f"{path}/start", json={"version": 2, "reason": "wrong", "limit": 1}).status_code == 200
    bench.settle(services.rewinds)
    assert client.post(f"{path}/continue", json={}).json()["data"]["status"] == "running"
    bench.settle(services.rewinds)
    assert (bench.bank.refunds, client.get(path).json()["data"]["undone"]["amounts"]) == (
        {"a": 1, "c": 1},
        {"EUR": "50"},
    )
    assert "An operator left it out." in client.get(f"{path}/report.csv").text
