"""An operator who presses whatever the incident's page recommends ends with the right records."""

import random
import re
from contextlib import suppress
from contextvars import Context
from typing import Any

import pytest
from tests.support.console_pages import read_page
from tests.support.empty_stores import DATABASES
from tests.support.rewind_bench import UNDO
from tests.unit.console.rewind.operator_steps import list_lost, page_of, text_of, undo
from tests.unit.integrations.catalog.declared_crm import ADA, TOKEN, client, crm, habit  # noqa: F401 - fixtures

from amends.compensators.declarative.connections import Connection
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.console.store import WorkflowQuery
from amends.console.web.display.words import label_undo
from amends.integrations import intercept, resource
from amends.producers import workflow
from amends.tools import compensable, reversible


@pytest.fixture
def bench(bench):
    """The bench, with a `set` that takes any value."""

    @reversible("shop.put", idempotency="natural", settles_in="1s")
    def put(key: str, value: Any) -> None:
        if bench.before_next_write:
            bench.before_next_write.pop()()
        bench.records[key] = value

    @put.capture
    def read(key: str) -> Any:
        return bench.records.get(key, 0)

    @put.restore(arguments={"key": "input.key", "value": "captured"}, **UNDO)
    def put_back(key: str, value: Any) -> None:
        bench.records[key] = value

    bench.before_next_write = []
    bench.set = put
    bench.pipeline.tools.add(put)
    return bench


def recommended(bench, incident):
    found = re.search(r'class="action recommended"[^>]*data-action="([^"]+)"', page_of(bench, incident))
    return found and Action(found[1])


def press(bench, incident, action):
    is_forced = action is Action.UNDO_ANYWAY
    request = ActionRequest(action, Target.INCIDENT, incident.incident_id, "checked", accept_risk=is_forced)
    assert bench.service().perform(request, "ann").ok
    bench.pipeline.work(1)


def rewind(bench, service, *ids):
    preview = bench.preview(service, ids=ids)
    return bench.rewind(service, preview) if preview.count else preview


def collide(bench, service, old, written, current):
    """Return the incident of a call whose record a colleague has changed."""
    bench.records["ada"] = old
    bench.run("bad", (bench.set, "ada", written))
    bench.records["ada"] = current
    rewind(bench, service, "bad")
    return bench.open_incidents()[0]


@pytest.mark.parametrize("seed", range(16))
def test_following_the_advice_never_leaves_a_rolled_back_value_without_an_incident(bench, service, seed):
    chance = random.Random(seed)
    first = bench.records["ada"] = {"plan": "basic", "city": "Rome"}
    edits = {}
    for name in ("w0", "w1", chance.choice(["w2", "colleague"])):
        edits[name] = dict.fromkeys(chance.choice([["plan"], ["city"], ["plan", "city"], ["plan", "city"]]), name)
        if name == "colleague":
            bench.records["ada"] = bench.records["ada"] | edits[name]
        else:
            bench.run(name, (bench.set, "ada", bench.records["ada"] | edits[name]))
    for name in chance.sample(list(edits), len(edits)):
        if rewind(bench, service, name).count:
            del edits[name]
        for incident in bench.open_incidents():
            action = recommended(bench, incident)
            if action and chance.random() < 0.7:  # otherwise the operator returns to the page later
                press(bench, incident, action)
        undecided = {each.workflow_id for each in bench.open_incidents()}
        right = first | {field: value for edit in edits.values() for field, value in edit.items()}
        for field, value in bench.records["ada"].items():
            assert value == right[field] or value in undecided


def test_the_page_names_the_fields_that_still_hold_the_calls_values(bench, service):
    old = {"discount": 0, "city": "Rome"}
    incident = collide(bench, service, old, old | {"discount": 90}, {"discount": 90, "city": "Bonn"})
    assert recommended(bench, incident) is None
    assert "It changed discount from 0 to 90. That value is still there." in text_of(bench, incident)


@pytest.mark.parametrize(
    ("values", "action"),
    [
        (("basic", "free", "trial"), Action.ACCEPT_LOSS),
        (([], ["admin"], ["staff", "admin"]), None),
        (("Hi Ada", "Hi Ada: it is free", "Dear Ada: it is free"), None),
    ],
)
def test_a_newer_value_is_recommended_only_if_nothing_of_the_call_is_in_it(bench, service, values, action):
    assert recommended(bench, collide(bench, service, *values)) is action


def test_the_advice_ends_when_the_newer_writer_is_rolled_back(bench, service):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2))
    rewind(bench, service, "a")
    [incident] = bench.open_incidents()
    assert recommended(bench, incident) is Action.ACCEPT_LOSS
    rewind(bench, service, "b")
    assert (recommended(bench, incident), bench.records) == (None, {"ada": 1})
    assert "The rollback of b also concerns this record" in text_of(bench, incident)


def test_the_value_of_a_writer_that_may_still_fail_is_not_recommended(bench, service):
    bench.run("a", (bench.set, "ada", 1))
    with workflow("b"):
        bench.set("ada", 2)
        rewind(bench, service, "a")
        assert recommended(bench, bench.open_incidents()[0]) is None


@pytest.mark.parametrize("action", [Action.ACCEPT_LOSS, Action.MARK_UNDONE])
@pytest.mark.parametrize("is_previewed_first", [False, True])
def test_a_rewind_does_not_bring_back_a_value_that_was_kept_over(bench, service, action, is_previewed_first):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2))
    rewind(bench, service, "a")
    early = bench.preview(service, ids=("b",))
    press(bench, bench.open_incidents()[0], action)
    if is_previewed_first:
        assert bench.rewind(service, early).states == {"skipped": 1}
    else:
        bench.evict()
        bench.run("c", (bench.set, "ada", 3))
        assert rewind(bench, service, "b", "c").states == {"skipped": 1, "undone": 1}
    assert bench.records["ada"] == 2


def keep_newer(bench, service):
    rewind(bench, service, "a")
    press(bench, bench.open_incidents()[0], Action.ACCEPT_LOSS)


def is_page_warning(bench):
    bench.pipeline.work(1)
    bench.sync()
    return "the failed workflow a." in read_page(bench.store, "/workflows/show?id=b")


@pytest.mark.parametrize("is_kept", [False, True])
def test_a_single_rollback_warns_only_if_it_brings_back_a_failed_value(bench, service, is_kept):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2))
    if is_kept:
        keep_newer(bench, service)
    assert is_page_warning(bench) == is_kept
    request = ActionRequest(Action.UNDO, Target.WORKFLOW, "b", "wrong")
    assert "only a console can tell" in bench.service().perform(request, "ann", dry_run=True).message
    for dry_run in (True, False):
        result = bench.console().actions.perform(request, "ann", dry_run=dry_run)
        assert ("the failed workflow a." in result.message) == is_kept
        assert ("the failed workflow a." in result.warning) == is_kept
    assert is_page_warning(bench) == is_kept
    assert bench.records == {"ada": 1}


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("tool", ["set", "overwrite"])
def test_operators_are_alerted_when_the_newer_writer_fails_by_itself(bench, service, tool):
    bench.run("a", (bench.set, "ada", 1))
    with suppress(TimeoutError), workflow("b"):
        getattr(bench, tool)("ada", 2)
        bench.set("bob", 2)
        undo(bench, "a")
        press(bench, bench.open_incidents()[0], Action.ACCEPT_LOSS)
        assert list_lost(bench) == []
        raise TimeoutError
    assert is_page_warning(bench)
    assert bench.records == {"ada": 1, "bob": 0}
    bench.evict()
    assert list_lost(bench) == [("a", "b")]
    labels = [label_undo(step)[0] for step in bench.store.workflow("b").steps]
    assert labels == ["Undone, needs a check", "Undone"]
    for path in ("/", "/workflows/show?id=a"):
        assert read_page(bench.store, path).count("which was rolled back first") == 1


@pytest.mark.parametrize(
    ("action", "lost"), [(Action.ACCEPT_LOSS, [("a", "b")]), (Action.MARK_UNDONE, []), (Action.RETRY, [])]
)
def test_keeping_a_value_that_has_already_been_rolled_back_alerts_too(bench, action, lost):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2))
    undo(bench, "a")
    undo(bench, "b")
    press(bench, bench.open_incidents()[0], action)
    assert list_lost(bench) == lost


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("value", [1, 2], ids=["a retry", "another value"])
def test_an_undo_between_another_calls_read_and_write_alerts_when_that_call_is_undone(bench, value):
    bench.run("a", (bench.set, "ada", 1))
    bench.before_next_write.append(lambda: Context().run(undo, bench, "a"))
    bench.run("b", (bench.set, "ada", value))
    assert list_lost(bench) == ([("b", "a")] if value == 1 else [])  # the ledger does not show which wrote last
    undo(bench, "b")
    settle(bench)
    assert (bench.records, list_lost(bench)) == ({"ada": 1}, [("a", "b")])
    assert "needs a check" in label_undo(bench.store.workflow("b").steps[0])[0]


def settle(bench):
    bench.pipeline.pass_by(2_000)
    bench.pipeline.work(3)


@pytest.mark.parametrize("tool", ["set", "overwrite"])
@pytest.mark.parametrize("values", [(0, 1), (1, 0), (1, 1), (1, 2)], ids=str)
@pytest.mark.parametrize("order", ["abAB", "abBA", "aAbB"])
def test_after_two_rollbacks_there_is_an_alert_exactly_if_the_record_is_wrong(bench, tool, values, order):
    """A small letter is a workflow's write, and its capital is its rollback. The operator forces every undo."""
    calls = {name: (getattr(bench, tool), "ada", value) for name, value in zip("ab", values, strict=True)}
    for letter in order:
        if letter in calls:
            bench.run(letter, calls[letter])
            continue
        undo(bench, letter.lower())
        settle(bench)
        for incident in bench.open_incidents():
            press(bench, incident, Action.UNDO_ANYWAY)
    assert list_lost(bench) == ([] if bench.records == {"ada": 0} else [("a", "b")])


def test_calls_that_changed_nothing_or_other_records_do_not_alert(bench):
    bench.run("a", (bench.set, "ada", 0), (bench.overwrite, "bob", 1))
    bench.run("b", (bench.set, "ada", 0), (bench.overwrite, "cy", 1))
    for name in "ab":
        undo(bench, name)
        settle(bench)
    assert (set(bench.records.values()), list_lost(bench)) == ({0}, [])


@pytest.fixture(params=["tool", "rest"])
def plan(request, bench, crm, client):  # noqa: F811 - fixtures
    """Functions that set and read a plan, which is "basic" at first."""
    bench.records["ada"] = "basic"
    if request.param == "tool":
        yield (lambda value: bench.set("ada", value)), (lambda: bench.records["ada"])
        return
    contracts = resource("shop.contact", referenced_by=[], collection=f"{crm.url}/contacts")
    bench.pipeline.tools.add(*(each.tool for each in contracts))
    bench.pipeline.connections["shop"] = Connection(url=crm.url, token=TOKEN)
    with intercept(contracts=[contracts]):
        yield (lambda value: client.patch("/contacts/ada", json={"plan": value})), (lambda: crm.contacts["ada"]["plan"])


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize(("order", "left"), [("abA", "basic"), ("aAb", "pro"), ("baA", "pro")])
def test_an_undo_that_takes_back_a_successful_retry_alerts(bench, plan, order, left):
    write, read = plan
    for letter in order:
        if letter == "A":
            undo(bench, "a")
        else:
            bench.run(letter, (write, "pro"))
    settle(bench)
    assert (read(), list_lost(bench)) == (left, [] if left == "pro" else [("b", "a")])
    undo(bench, "b")
    assert ("b", "a") not in list_lost(bench)


@pytest.mark.parametrize("database", DATABASES)
def test_a_periodic_job_alerts_once_and_only_for_the_run_that_changed_the_value(bench, plan, crm):  # noqa: F811 - fixture
    write, read = plan
    for name in "abcd":
        crm.contacts["ada"]["city"] = name  # a colleague's edit
        bench.run(name, (write, "pro"))
    bench.pipeline.pass_by(100_000)
    undo(bench, "b")
    assert (read(), list_lost(bench)) == ("pro", [])
    undo(bench, "a")
    assert (read(), list_lost(bench)) == ("basic", [("d", "a")])
    undo(bench, "d")
    assert ("c", "a") in list_lost(bench)


def test_marking_a_call_as_undone_takes_nothing_from_its_rerun(bench, service):
    incident = collide(bench, service, 0, 1, 2)
    bench.run("rerun", (bench.set, "ada", 1))
    press(bench, incident, Action.MARK_UNDONE)
    assert (bench.records, list_lost(bench)) == ({"ada": 1}, [])


def test_a_value_that_was_set_and_set_back_alerts_if_the_older_workflow_fails_first(bench, plan):
    write, read = plan
    bench.run("a", (write, "pro"))
    bench.run("b", (write, "basic"))
    bench.pipeline.pass_by(100_000)
    for name in "ab":
        undo(bench, name)
        settle(bench)
    assert (read(), list_lost(bench)) == ("pro", [("a", "b")])


def test_each_undo_on_a_busy_record_names_only_its_nearest_writer(bench):
    for number, name in enumerate("abcd", start=1):
        bench.run(name, (bench.overwrite, "ada", number))
    for name in "abcd":
        undo(bench, name)
    assert list_lost(bench) == [("c", "d"), ("b", "c"), ("a", "b")]


def test_a_parents_page_warns_of_its_childs_undo(bench, service):
    bench.run("a", (bench.set, "ada", 1))
    with workflow("b"):
        bench.run("child", (bench.set, "ada", 2), (bench.set, "ada", 3))
    keep_newer(bench, service)
    undo(bench, "b")
    assert list_lost(bench) == [("a", "child")]
    assert is_page_warning(bench)


@pytest.mark.parametrize("is_kept", [False, True])
def test_an_incident_warns_if_the_earlier_value_is_a_failed_workflows(bench, service, is_kept):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2))
    if is_kept:
        keep_newer(bench, service)
    bench.records["ada"] = 3
    undo(bench, "b")
    assert ("before the call by the failed workflow a." in text_of(bench, bench.open_incidents()[0])) == is_kept


def test_a_rest_incident_names_its_own_records_fields_and_writers(bench, crm, client):  # noqa: F811 - fixtures
    def patch(name, fields):
        client.patch(f"/contacts/{name}", json=fields)

    crm.contacts["bob"] = dict(ADA, id="bob")
    contracts = resource("shop.contact", referenced_by=[], collection=f"{crm.url}/contacts")
    bench.pipeline.tools.add(*(each.tool for each in contracts))
    bench.pipeline.connections["shop"] = Connection(url=crm.url, token=TOKEN)
    with intercept(contracts=[contracts]):
        bench.run("a", (patch, "ada", {"plan": "free", "city": "Bonn"}))
        bench.run("newer", (patch, "ada", {"plan": "trial"}))
        bench.run("unrelated", (patch, "bob", {"plan": "trial"}))
        undo(bench, "a")
    summary = text_of(bench, bench.open_incidents()[0]).partition("The full report")[0]
    assert f'It changed city from "{ADA["city"]}" to "Bonn". That value is still there.' in summary
    assert "the workflow newer" in summary
    assert "unrelated" not in summary


def test_rollbacks_that_restore_the_kept_value_do_not_alert(bench, service):
    incident = collide(bench, service, 0, 1, 2)
    bench.run("before the decision", (bench.set, "ada", 3))
    undo(bench, "before the decision")
    press(bench, incident, Action.ACCEPT_LOSS)
    bench.run("after the decision", (bench.set, "ada", 4))
    undo(bench, "after the decision")
    assert list_lost(bench) == []
    assert bench.records == {"ada": 2}


def test_one_bulk_decision_keeps_an_edit_of_a_record_with_five_bad_writers(bench, service):
    for number in range(1, 6):
        bench.run(f"w{number}", (bench.set, "ada", number))
    bench.records["ada"] = "edited"
    service.stop(bench.rewind(service, bench.preview(service)).id, "ann")
    console = bench.console()
    for action, count in ((Action.UNDO, 5), (Action.MARK_UNDONE, 0)):
        bulk = console.actions.preview(action, BulkFilter(agent="bad"), "ann")
        console.actions.run(bulk.id, "ann", "wrong")
        bench.settle(console.rewinds)
        assert len(bench.open_incidents()) == count
    assert list_lost(bench) == []
    assert bench.records == {"ada": "edited"}


def test_a_bulk_rollback_names_the_workflow_whose_value_it_brings_back(bench, service):
    bench.run("a", (bench.set, "ada", 1))
    bench.run("b", (bench.set, "ada", 2), agent="newer")
    keep_newer(bench, service)
    console = bench.console()
    bulk = console.actions.preview(Action.UNDO, BulkFilter(agent="newer"), "ann")
    assert "Check their records afterwards: b." in " ".join(bulk.notices)
    console.actions.run(bulk.id, "ann", "wrong")
    bench.settle(console.rewinds)
    assert "The rollback of a " in console.actions.progress(bulk.id).members[0].note
    assert bench.records == {"ada": 1}


@pytest.mark.parametrize(("option", "action"), [("refused_by", Action.RETRY), ("refused_for_good_by", None)])
def test_a_retry_is_not_recommended_after_a_final_refusal(bench, option, action):
    def refuse(_order):
        raise PermissionError("the charge is disputed")

    bench.bank.refund = refuse
    incident = bench.fail("order", bench.bank.tool("shop.pay", **{option: (PermissionError,)}))
    assert recommended(bench, incident) is action


def test_the_page_lists_missing_arguments_and_gives_its_advice_once(bench):
    @compensable("shop.book")
    def book(order: str) -> dict:
        return {}

    @book.undo(arguments={"booking": "output.id"}, idempotency="neither", **UNDO)
    def cancel(booking: str) -> None: ...

    text = text_of(bench, bench.fail("order", book))
    assert '"booking" (from output.id)' in text
    assert text.count("Use Edit arguments and retry and supply") == 1


@pytest.fixture(params=["tool tool", "rest rest", "tool rest", "rest tool"])
def routes(request, bench, crm, client):  # noqa: F811 - fixtures
    """Two functions that set some fields of one contact."""

    @reversible("shop.edit", idempotency="natural", resources=["input.key"])
    def edit(key: str, fields: dict) -> None:
        crm.contacts[key].update(lower_plan(fields))

    @edit.capture
    def read(key: str, fields: dict) -> dict:
        return {name: crm.contacts[key][name] for name in fields}

    @edit.restore(arguments={"key": "input.key", "fields": "captured"}, refused_by=(ConnectionError,), **UNDO)
    def put_back(key: str, fields: dict) -> None:
        if bench.bank.mode != "up":
            raise ConnectionError("429")
        crm.contacts[key].update(fields)

    contracts = resource("shop.contact", referenced_by=[], collection=f"{crm.url}/contacts")
    bench.pipeline.tools.add(edit, *(each.tool for each in contracts))
    bench.pipeline.connections["shop"] = Connection(url=crm.url, token=TOKEN)
    writes = {"tool": lambda fields: edit("ada", fields), "rest": lambda body: client.patch("/contacts/ada", json=body)}
    with intercept(contracts=[contracts]):
        yield [writes[name] for name in request.param.split()]


@pytest.mark.parametrize("database", DATABASES)
def test_each_lost_field_is_reported_until_it_is_set_again(bench, routes, crm):  # noqa: F811 - fixture
    first, second = routes
    bench.run("a", (first, {"plan": "pro", "city": "Oslo", "address": ADA["address"]}))
    bench.run("b", (second, {"plan": "pro"}))
    bench.run("c", (second, {"city": "Oslo"}))
    bench.run("unharmed", (second, {"address": ADA["address"]}))
    undo(bench, "a")
    assert (crm.contacts["ada"], list_lost(bench)) == (ADA, [("b", "a"), ("c", "a")])
    assert label_undo(bench.store.workflow("a").steps[0])[0] == "Undone, needs a check"
    bench.run("repair", (first, {"plan": "pro"}))
    assert list_lost(bench) == [("c", "a")]
    undo(bench, "repair")
    assert list_lost(bench) == [("b", "a"), ("c", "a")]


def test_the_page_does_not_advise_setting_back_a_field_that_the_retry_has_set(bench, routes):
    bench.run("a", (routes[0], {"plan": "pro", "city": "Oslo"}))
    bench.run("b", (routes[1], {"plan": "pro", "city": "Bonn"}))
    undo(bench, "a")
    text = text_of(bench, bench.open_incidents()[0])
    assert "would also take back what b has set" in text
    assert "Give the call's fields their earlier values" not in text
    assert list_lost(bench) == []


@pytest.mark.parametrize("routes", ["tool tool", "tool rest"], indirect=True)
def test_a_retry_of_the_undo_is_not_recommended_once_the_job_has_succeeded(bench, routes):
    bench.run("a", (routes[0], {"plan": "pro"}))
    bench.bank.mode = "down"
    undo(bench, "a")
    [incident] = bench.open_incidents()
    assert recommended(bench, incident) is Action.RETRY
    bench.run("b", (routes[1], {"plan": "pro"}))
    assert recommended(bench, incident) is None


@pytest.mark.parametrize("routes", ["rest"], indirect=True)
@pytest.mark.parametrize("wrong", ["ada", "TCK-99"])
def test_a_wrong_id_of_a_lost_create_blames_no_workflow_and_both_ids_are_found(bench, routes, crm, client, wrong):  # noqa: F811
    def create(name):
        client.post("/contacts", json={"name": name})

    def decide(action, id):
        [incident] = bench.open_incidents()
        request = ActionRequest(action, Target.INCIDENT, incident.incident_id, "found", arguments=f'{{"id": "{id}"}}')
        assert bench.service().perform(request, "ann").ok
        bench.pipeline.work(3_600)
        bench.sync()
        assert [row.workflow_id for row in bench.store.workflows(WorkflowQuery(id)).rows] == ["lost"]

    @habit(crm)
    def lose_answer(usual, method, target, body):
        answer = usual()
        return (504, {}, {}) if method == "POST" and len(crm.contacts) == 3 else answer

    bench.run("before", (create, "Al"))
    with suppress(RuntimeError), workflow("lost"):
        create("Bea")
        raise RuntimeError("out of stock")
    bench.pipeline.work(3_600)
    bench.run("after", (create, "Cy"))
    undo(bench, "after")
    undo(bench, "before")
    decide(Action.PRESENT, wrong)
    [incident] = bench.open_incidents()
    text = text_of(bench, incident)
    assert "What to do Find out what has changed" in text
    assert "If the undo has a wrong id, correct it with" in text.partition("What to do")[2]
    assert not re.findall("also concerns this record|written before the call|Restore anyway", text)
    decide(Action.EDIT_ARGS, "2")
    assert (crm.contacts, bench.open_incidents()) == ({"ada": ADA}, [])


def test_a_later_writer_is_found_by_any_route(bench, routes):
    bench.run("a", (routes[0], {"plan": "pro"}))
    bench.run("b", (routes[1], {"plan": "gold"}))
    undo(bench, "a")
    undo(bench, "b")
    [incident] = bench.open_incidents()
    assert recommended(bench, incident) is None
    assert "The rollback of b also concerns this record" in text_of(bench, incident)
    press(bench, incident, Action.ACCEPT_LOSS)
    assert list_lost(bench) == [("a", "b")]


def test_a_newer_value_is_recommended_if_it_has_replaced_the_retrys_too(bench):
    for name in "ab":
        bench.run(name, (bench.set, "ada", "pro"))
    bench.records["ada"] = "gold"
    undo(bench, "a")
    assert recommended(bench, bench.open_incidents()[0]) is Action.ACCEPT_LOSS


@pytest.mark.parametrize(("old", "new"), [({"key": "ada", "x": 1}, {"key": "ada"}), ({"name": "ada"}, {"name": "Ada"})])
def test_a_retry_is_reported_if_it_only_removes_a_field_or_changes_its_case(bench, old, new):
    bench.records["ada"] = old
    for name in "ab":
        bench.run(name, (bench.set, "ada", new))
    undo(bench, "a")
    assert (bench.records["ada"], list_lost(bench)) == (old, [("b", "a")])


def test_the_same_id_in_another_store_does_not_end_an_alert(bench, routes):
    for name, write in zip("ab", routes, strict=True):
        bench.run(name, (write, {"plan": "pro"}))
    undo(bench, "a")
    bench.run("elsewhere", (bench.set, "ada", {"plan": "pro"}))
    assert list_lost(bench) == [("b", "a")]


def test_two_collections_with_one_id_do_not_alert(bench, crm, client):  # noqa: F811 - fixtures
    @habit(crm)
    def serve_leads(usual, method, target, _body):
        return usual(method, target.replace("/leads/", "/contacts/lead-"))

    crm.contacts["lead-ada"] = ADA | {"plan": "trial"}
    both = [resource(f"shop.{name}", referenced_by=[], collection=f"{crm.url}/{name}s") for name in ("contact", "lead")]
    bench.pipeline.tools.add(*(each.tool for contracts in both for each in contracts))
    bench.pipeline.connections["shop"] = Connection(url=crm.url, token=TOKEN)
    with intercept(contracts=both):
        bench.run("a", (lambda: client.patch("/contacts/ada", json={"plan": "pro"}),))
        bench.run("b", (lambda: client.patch("/leads/ada", json={"plan": "pro"}),))
        crm.contacts["ada"]["plan"] = "gold"
        undo(bench, "a")
        assert "relies on" not in text_of(bench, bench.open_incidents()[0])
        press(bench, bench.open_incidents()[0], Action.ACCEPT_LOSS)
        undo(bench, "b")
    assert (crm.contacts["lead-ada"]["plan"], list_lost(bench)) == ("trial", [])


def lower_plan(fields):
    """Return the fields as a service stores them that keeps plans in lower case."""
    return {name: value.lower() if name == "plan" else value for name, value in fields.items()}


@pytest.mark.parametrize(("old", "retried", "lost"), [("free", "pro", [("b", "a")]), ("pro", "PRO", [])])
def test_values_are_compared_as_the_service_has_stored_them(bench, routes, crm, old, retried, lost):  # noqa: F811 - fixture
    @habit(crm)
    def normalise(usual, method, _target, body):
        return usual(body=lower_plan(body)) if method == "PATCH" else usual()

    crm.contacts["ada"]["plan"] = old
    bench.run("a", (routes[0], {"plan": "PRO", "city": "Oslo"}))
    bench.run("b", (routes[1], {"plan": retried}))
    assert crm.contacts["ada"]["plan"] == "pro"
    undo(bench, "a")
    assert (crm.contacts["ada"], list_lost(bench)) == (dict(ADA, plan=old), lost)


def declare_setter(bench, name, inputs, resources):
    """Return a tool that sets one record. Its undo takes these inputs."""

    @reversible(name, idempotency="natural", resources=resources)
    def put(key: str, value: str, why: str) -> None:
        bench.records[key] = value

    @put.capture
    def read(key: str) -> str:
        return bench.records.get(key, "basic")

    @put.restore(arguments={"value": "captured"} | {each: f"input.{each}" for each in inputs}, **UNDO)
    def put_back(value: str, key: str = "ada", why: str = "") -> None:
        bench.records[key] = value

    bench.pipeline.tools.add(put)
    return put


@pytest.mark.parametrize(
    ("inputs", "resources"),
    [([["key", "why"]], ["input.key"]), ([["key"], ["key", "why"]], ["input.key"]), ([[]], [])],
    ids=["the undo takes a reason", "two tools", "a setting without an id"],
)
def test_a_stale_restore_alerts_whatever_inputs_the_undos_take(bench, service, inputs, resources):
    tools = [declare_setter(bench, f"shop.set{number}", each, resources) for number, each in enumerate(inputs)]
    bench.run("a", (tools[0], "ada", "free", "ticket 1"))
    bench.run("b", (tools[-1], "ada", "trial", "ticket 2"))
    keep_newer(bench, service)
    undo(bench, "b")
    assert (bench.records, list_lost(bench)) == ({"ada": "free"}, [("a", "b")])


@pytest.mark.parametrize("database", DATABASES)
def test_every_workflow_that_relies_on_an_undone_effect_is_reported(bench):
    @compensable("shop.ensure", existed_when="output.existed")
    def ensure(key: str) -> dict:
        existed = key in bench.records
        bench.records[key] = 1
        return {"existed": existed}

    @ensure.undo(arguments={"key": "input.key"}, idempotency="neither", **UNDO)
    def drop(key: str) -> None:
        del bench.records[key]

    bench.pipeline.tools.add(ensure)
    for name in "abcd":
        bench.run(name, (ensure, "channel"))
    undo(bench, "a")
    assert list_lost(bench) == [("b", "a"), ("c", "a"), ("d", "a")]
    undo(bench, "c")
    assert list_lost(bench) == [("b", "a"), ("d", "a")]


def test_the_last_of_many_later_writers_is_named(bench):
    for number in range(1, 26):
        bench.run(f"w{number:02}", (bench.set, "ada", number))
        bench.pipeline.pass_by(1)
    undo(bench, "w01")
    assert "Written later bythe workflow w25" in text_of(bench, bench.open_incidents()[0])


def test_a_later_writer_is_named_although_its_call_does_not_show_the_value(bench):
    @compensable("shop.add", resources=["input.key"])
    def add(key: str, suffix: str) -> None:
        bench.records[key] += suffix

    @add.undo(arguments={"key": "input.key"}, idempotency="neither", **UNDO)
    def remove(key: str) -> None: ...

    bench.pipeline.tools.add(add)
    bench.run("a", (declare_setter(bench, "shop.plan", ["key"], ["input.key"]), "ada", "pro", ""))
    bench.run("b", (add, "ada", " plus"))
    undo(bench, "a")
    text = text_of(bench, bench.open_incidents()[0])
    assert "Written later bythe workflow b" in text
    assert "none shows the value that the undo found" in text
