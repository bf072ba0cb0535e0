"""Good workflows that use what a rewind takes back, before its preview or after it."""

import pytest
from tests.support.rewind_bench import UNDO

from amends.console.rewind.model import MemberQuery
from amends.console.views.effects.claims import WRITES
from amends.console.views.effects.footprint import Call, Reversal
from amends.console.views.effects.impact import Fate
from amends.console.views.effects.overlaps import Overlaps
from amends.schemas.facts import Decision, Party, Resolution
from amends.tools import compensable, reversible


def later(service, rewind):
    members = service.members(rewind.id, MemberQuery(with_later=True)).rows
    return {each.workflow_id: [use.workflow_id for use in each.later] for each in members}


def declare_boards(bench, **options):
    """Return a get-or-create tool, whose boards are in `bench.records`."""

    @compensable("boards.ensure", **options)
    def ensure(name: str) -> dict:
        is_new = f"board_{name}_1" not in bench.records
        bench.records[f"board_{name}_1"] = name
        return {"id": f"board_{name}_1", "created": is_new}

    @ensure.undo(arguments={"board": "output.id"}, idempotency="neither", lane="shop")
    def delete(board: str) -> None:
        bench.records.pop(board, None)

    bench.pipeline.tools.add(ensure)
    return ensure


@pytest.mark.parametrize("options", [{"existed_when": "output.created == `false`"}, {}], ids=["says so", "does not"])
class TestGetOrCreate:
    def test_the_preview_shows_a_later_workflow_that_got_the_same_thing(self, bench, service, options):
        ensure = declare_boards(bench, **options)
        bench.run("w1", (ensure, "plans"))
        bench.run("w2", (ensure, "spam"))
        bench.run("good", (ensure, "plans"), agent="good")
        preview = bench.preview(service)
        assert (later(service, preview), preview.impact.to_undo.calls) == ({"w1": ["good"]}, 2)

    def test_a_thing_that_another_workflow_got_after_the_preview_is_kept(self, bench, service, options):
        ensure = declare_boards(bench, **options)
        bench.run("w1", (ensure, "plans"))
        bench.run("w2", (ensure, "spam"))
        preview = bench.preview(service)
        bench.run("good", (ensure, "plans"), agent="good")
        assert bench.rewind(service, preview).states == {"undone": 1, "skipped": 1}
        assert list(bench.records.values()) == ["plans"]

    @pytest.mark.parametrize("selected", [1, 2])
    def test_a_thing_with_many_later_users_is_kept_for_a_further_one(self, bench, service, options, selected):
        ensure = declare_boards(bench, **options)
        for number in range(selected + 5):
            bench.run(f"w{number}", (ensure, "plans"), agent="bad" if number < selected else "good")
        preview = bench.preview(service)
        bench.run("unseen", (ensure, "plans"), agent="good")
        bench.rewind(service, preview)
        assert list(bench.records.values()) == ["plans"]


def test_a_grant_that_is_repeated_after_the_preview_is_revoked_only_once_a_preview_has_shown_that(bench, service):
    @compensable("access.grant", idempotency="natural")
    def grant(user: str) -> None:
        bench.records[user] = "admin"

    @grant.undo(arguments={"user": "input.user"}, idempotency="neither", lane="shop")
    def revoke(user: str) -> None:
        bench.records.pop(user, None)

    bench.pipeline.tools.add(grant)
    for user in ("ada", "bob"):
        bench.run(user, (grant, user))
    preview = bench.preview(service)
    bench.run("good", (grant, "ada"), agent="good")
    assert (bench.rewind(service, preview).remaining.calls, bench.records) == (1, {"ada": "admin"})
    preview = bench.preview(service)
    assert later(service, preview) == {"ada": ["good"]}
    bench.run("unseen", (grant, "ada"), agent="good")
    assert (bench.rewind(service, preview).remaining.calls, bench.records) == (1, {"ada": "admin"})
    assert (bench.rewind(service, bench.preview(service)).remaining.calls, bench.records) == (0, {})


def test_steady_traffic_on_a_shared_id_is_announced_and_hides_no_new_user_of_another_resource(bench, service):
    @compensable("access.share", resources=["input.account", "input.user"])
    def share(account: str, user: str) -> None:
        bench.records[user] = account

    @share.undo(arguments={"user": "input.user"}, idempotency="neither", lane="shop")
    def revoke(user: str) -> None:
        del bench.records[user]

    bench.pipeline.tools.add(share)
    for user in ("ada", "bob"):
        bench.run(user, (share, "acme", user))
    assert bench.preview(service).warning == ""
    for number in range(5):
        bench.run(f"good{number}", (share, "acme", f"user{number}"), agent="good")
    preview = bench.preview(service)
    bench.run("unseen", (share, "acme", "ada"), agent="good")
    bench.rewind(service, preview)
    assert bench.records.keys() & {"ada", "bob"} == {"ada"}
    assert "even if more workflows use" in preview.warning


def test_a_customer_who_buys_again_after_the_preview_is_still_refunded(bench, service):
    @compensable("shop.buy")
    def buy(customer: str, number: int) -> str:
        return f"charge_0000{number}"

    @buy.undo(arguments={"charge": "output"}, idempotency="neither", lane="shop")
    def refund(charge: str) -> None:
        bench.bank.refund(charge)

    bench.pipeline.tools.add(buy)
    bench.run("w", (buy, "cus_123456", 1))
    preview = bench.preview(service)
    bench.run("good", (buy, "cus_123456", 2), agent="good")
    bench.rewind(service, preview)
    assert bench.bank.refunds == {"charge_00001": 1}


def test_an_undo_that_compares_runs_after_a_later_write_and_reaches_an_operator(bench, service):
    bench.run("w", (bench.set, "ada", 1))
    preview = bench.preview(service)
    bench.run("good", (bench.set, "ada", 7), agent="good")
    assert (bench.rewind(service, preview).states, bench.records) == ({"stuck": 1}, {"ada": 7})


def test_an_undo_that_compares_needs_a_check_after_a_later_write_of_the_same_value(bench, service):
    bench.run("w1", (bench.set, "ada", 1))
    bench.run("w2", (bench.set, "bob", 1))
    preview = bench.preview(service)
    bench.run("good", (bench.set, "ada", 1), agent="good")
    assert bench.rewind(service, preview).states == {"undone": 1, "needs-check": 1}
    notes = {each.workflow_id: each.note for each in service.members(preview.id, MemberQuery()).rows}
    assert "good wrote the same record" in notes["w1"]
    assert notes["w2"] == ""


def declare_setter(bench, outages):
    """Return a tool without declared resources, whose undo compares, and fails while `outages` is not empty."""

    @reversible("shop.put", idempotency="natural", settles_in="1s")
    def put(key: str, value: int, ticket: str) -> None:
        bench.records[key] = value

    @put.capture
    def read(key: str) -> int:
        return bench.records.get(key, 0)

    @put.restore(arguments={"key": "input.key", "value": "captured"}, **UNDO)
    def put_back(key: str, value: int) -> None:
        if outages:
            raise ConnectionError("down")
        bench.records[key] = value

    bench.pipeline.tools.add(put)
    return put


@pytest.mark.parametrize(("key", "status"), [("ada", "needs-check"), ("bob", "undone")])
@pytest.mark.parametrize("ticket", ["tkt_8f3a91c2", "tkt_77b0e4d1"])
def test_an_equal_write_is_found_by_its_record_and_not_by_other_ids(bench, service, key, status, ticket):
    put = declare_setter(bench, [])
    bench.run("w1", (put, "ada", 1, "tkt_8f3a91c2"))
    preview = bench.preview(service)
    bench.run("good", (put, key, 1, ticket), agent="good")
    assert bench.rewind(service, preview).states == {status: 1}


def test_an_equal_write_needs_a_check_after_an_operator_retries_a_failed_undo(bench, service):
    put = declare_setter(bench, outages := ["down"])
    bench.run("w1", (put, "ada", 1, ""))
    preview = bench.preview(service)
    bench.run("good", (put, "ada", 1, ""), agent="good")
    assert bench.rewind(service, preview).states == {"stuck": 1}
    outages.clear()
    [incident] = bench.pipeline.incidents.values()
    bench.pipeline.add(Resolution("w1", Decision.RETRY, Party.PERSON, "ann", step_id=incident.step_id))
    bench.pipeline.work(5)
    bench.settle(service)
    assert service.get(preview.id).states == {"needs-check": 1}


def test_an_equal_write_is_found_if_two_calls_began_in_the_same_millisecond():
    def build_call(name, at_ms):
        return Call(0, "put", Fate.UNDONE, True, at_ms, None, None, (), (WRITES + name,), compared=(name,))

    overlaps = Overlaps({"ada", "bob"})
    overlaps.add(("good", 0), [build_call("ada", 25)], ())
    undos = [Reversal(10, 30, (WRITES + "ada",)), Reversal(10, 20, (WRITES + "bob",))]
    assert list(overlaps.find_rewriters(undos, [build_call("ada", 10), build_call("bob", 10)])) == [("good", 0)]


def test_the_preview_names_the_tools_whose_undos_overwrite_without_comparing(bench, service):
    bench.run("w1", (bench.set, "ada", 1), (bench.charge, "w1"))
    assert bench.preview(service).warning == ""
    bench.run("w2", (bench.overwrite, "bob", 1))
    assert "shop.overwrite" in bench.preview(service).warning
