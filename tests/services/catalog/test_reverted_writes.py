"""A workflow writes a record twice, and another writer puts back the first value. The services' state decides."""

import pytest
from tests.services.catalog.actors import CARD, kinds, repository
from tests.services.catalog.github_mock import MAIN, NEXT, THIRD
from tests.services.catalog.slack_mock import CHANNEL

from amends.tools.calling.exemption import exempt

pytestmark = pytest.mark.sampled


def setter(write, create):
    """Return a function that creates a record with its first value, and then overwrites the value."""
    made = []
    return lambda value: write(made[0], value) if made else made.append(create(value))


def stripe_setter(kind, parameters):
    def build(shop):
        api = getattr(shop.api, kind)
        return setter(
            lambda id, value: api.update(id, {"description": value}),
            lambda value: api.create({**parameters(shop), "description": value}).id,
        )

    return build


SHAS = {"A": MAIN, "B": NEXT, "C": THIRD}
RECORDS = {
    "hub: issue": lambda hub: setter(lambda e, v: e.edit(body=v), lambda v: hub.repo.create_issue("Crash", v)),
    "hub: assignees": lambda hub: setter(
        lambda e, v: e.edit(assignees=[v]), lambda v: hub.repo.create_issue("Crash", assignees=[v])
    ),
    "hub: pull": lambda hub: setter(
        lambda e, v: e.edit(body=v), lambda v: hub.repo.create_pull("old", "main", title="Sync", body=v)
    ),
    "hub: comment": lambda hub: setter(lambda e, v: e.edit(v), lambda v: hub.repo.get_issue(1).create_comment(v)),
    "hub: branch": lambda hub: setter(
        lambda e, v: e.edit(SHAS[v], force=True), lambda v: hub.repo.create_git_ref("refs/heads/fix", SHAS[v])
    ),
    "slack: message": lambda slack: setter(
        lambda ts, v: slack.api.chat_update(channel=CHANNEL, ts=ts, text=v),
        lambda v: slack.api.chat_postMessage(channel=CHANNEL, text=v)["ts"],
    ),
    "shop: customer": stripe_setter("customers", lambda _: {}),
    "shop: intent": stripe_setter("payment_intents", lambda _: CARD),
    "shop: subscription": stripe_setter("subscriptions", lambda shop: shop.subscribing()),
}


def read(service):
    if service.name != "stripe":
        return service.state()
    listed = (each for kind in ("customers", "payment_intents", "subscriptions") for each in service.all(kind))
    return {
        each["id"]: each["description"] for each in listed if each["description"] and each.get("status") != "canceled"
    }


@pytest.fixture(params=RECORDS)
def record(request):
    service = request.getfixturevalue(request.param.partition(":")[0])
    with exempt():
        return service, RECORDS[request.param](service)


@pytest.mark.parametrize(
    ("record", "is_new"),
    # An update of a payment intent has no event, and the undo of its creation does not wait.
    [(name, is_new) for name in RECORDS for is_new in (False, True) if (name, is_new) != ("shop: intent", True)],
    indirect=["record"],
)
def test_a_value_that_another_writer_put_back_is_kept_until_an_operator_decides(record, is_new, protected):
    service, write = record
    if not is_new:
        write("A")
    before = read(service)
    with protected(service) as sandbox:
        with sandbox.failing_workflow():
            write("B")
            write("C")
            with exempt():
                write("B")
                shared = read(service)
        assert (kinds(sandbox), read(service)) == (["changed_since"], shared)
        sandbox.decide(sandbox.incidents()[0], "undo-anyway" if is_new else "mark-undone")
    assert (kinds(sandbox), read(service)) == ([], before)


@pytest.mark.parametrize(("values", "lost"), [("BBCB", None), ("BC", "request"), ("BC", "answer")])
def test_the_workflows_own_writes_and_undos_open_no_incident(record, values, lost, protected):
    service, write = record
    write("A")
    before = read(service)
    with protected(service) as sandbox, sandbox.failing_workflow():
        for value in values:
            write(value)
        service.front.lose = lost if service.name != "slack" else None
    assert (kinds(sandbox), read(service)) == ([], before)


def test_a_record_that_the_workflow_created_and_changed_is_removed(record, protected):
    service, write = record
    before = read(service)
    with protected(service) as sandbox, sandbox.failing_workflow():
        write("B")
        write("C")
    assert (kinds(sandbox), read(service)) == ([], before)


def test_a_reverted_write_that_follows_no_other_opens_no_incident(record, protected):
    service, write = record
    write("A")
    before = read(service)
    with protected(service) as sandbox, sandbox.failing_workflow():
        write("B")
        with exempt():
            write("A")
    assert (kinds(sandbox), read(service)) == ([], before)


def test_one_reverted_field_of_two_is_kept(hub, protected):
    issue = hub.repo.get_issue(1)
    with protected(hub) as sandbox:
        with sandbox.failing_workflow():
            issue.edit(body="B")
            issue.edit(title="Big leak", body="C")
            with exempt():
                repository(hub).get_issue(1).edit(body="B")
        assert (kinds(sandbox), hub.mock.issues[1]["body"]) == (["changed_since"], "B")
        sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (kinds(sandbox), hub.mock.issues[1]["title"], hub.mock.issues[1]["body"]) == ([], "Leak", None)


def test_a_label_that_another_writer_removed_again_stays_removed(hub, protected):
    issue = hub.repo.get_issue(1)
    with protected(hub) as sandbox, sandbox.failing_workflow():
        issue.edit(labels=[])
        issue.add_to_labels("bug")
        with exempt():
            issue.remove_from_labels("bug")
    assert (kinds(sandbox), hub.mock.issues[1]["labels"]) == (["changed_since"], [])


def test_a_branch_that_another_writer_deleted_again_stays_deleted(hub, protected):
    with protected(hub) as sandbox, sandbox.failing_workflow():
        hub.repo.get_git_ref("heads/spare").delete()
        branch = hub.repo.create_git_ref("refs/heads/spare", NEXT)
        with exempt():
            branch.delete()
    assert (kinds(sandbox), "heads/spare" in hub.mock.refs) == (["changed_since"], False)


def refuse_once(service, is_meant):
    answer, refused = service.front.answer, []

    def refusing(request):
        if not refused and is_meant(request):
            refused.append(request)
            return 429, {}
        return answer(request)

    service.front.answer = refusing
    return refused


def test_labels_that_a_first_attempt_removed_are_not_taken_for_another_writers_work(hub, protected):
    issue, before = hub.repo.get_issue(1), hub.state()
    refused = refuse_once(hub, lambda request: request.path.endswith("/labels/y"))
    with protected(hub) as sandbox, sandbox.failing_workflow():
        issue.edit(title="Big leak")
        issue.add_to_labels("x", "y")
    assert (kinds(sandbox), hub.state(), len(refused)) == ([], before, 1)


def test_a_balance_that_a_first_attempt_restored_is_not_taken_for_another_writers_work(shop, protected):
    id = shop.other("customers", name="A")
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.update(id, {"name": "B"})
        shop.api.customers.update(id, {"name": "C", "balance": -500})
        refused = refuse_once(shop, lambda request: request.method == "POST" and request.path.endswith(id))
    assert (kinds(sandbox), shop.get(id)["name"], shop.get(id)["balance"], len(refused)) == ([], "A", 0, 1)


def test_stripes_events_show_a_write_that_was_reverted_after_its_response_was_lost(shop, protected):
    id = shop.other("customers", name="A")
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.update(id, {"name": "B"})
        shop.lose("answer", shop.api.customers.update, id, {"name": "C"})
        shop.other(f"customers/{id}", name="B")
    assert (kinds(sandbox), shop.get(id)["name"]) == (["changed_since"], "B")
