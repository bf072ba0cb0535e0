"""The DynamoDB contracts against moto: each call is made, rolled back, and the table compared."""

import contextvars
import json
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from boto3.dynamodb.conditions import Attr
from botocore.exceptions import ClientError, ConnectionClosedError
from tests.support.aws_checks import elsewhere, force, incident_kinds, open_workflow, steps
from tests.support.moto_server import LOSE_REQUEST, LOSE_RESPONSE
from werkzeug.wrappers import Response

from amends.integrations import intercept
from amends.integrations.catalog.aws import dynamodb_items
from amends.testing import Sandbox
from amends.tools import Step, contract
from amends.tools.errors import Rejected

pytestmark = pytest.mark.sampled

SCHEMA = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}],
    "AttributeDefinitions": [
        {"AttributeName": "id", "AttributeType": "S"},
        {"AttributeName": "n", "AttributeType": "N"},
    ],
    "BillingMode": "PAY_PER_REQUEST",
}
KEY, OTHER = {"id": "a", "n": 1}, {"id": "b", "n": 2}


def every_type(n):
    scalars = {"name": f"é{n}", "password": f"p{n}", "a.b": Decimal(f"1234567890123456789012345678901234.5{n}0")}
    sets = {"ss": {"z", "a", f"m{n}"}, "ns": {10, 9, Decimal(f"0.{n}")}, "bs": {b"\xff", bytes([n])}}
    rest = {"binary": bytes([0, 255, n]), "flag": n == 1, f"null{n}": None, "empty": ""}
    return {**scalars, **sets, **rest, "list": [n, b"\x00", sets], "map": {"inner": rest}}


@pytest.fixture
def table(connect, name):
    with elsewhere():
        made = connect("dynamodb", resource=True).create_table(TableName=name, **SCHEMA)
        made.put_item(Item={**KEY, **every_type(1)})
    return made


@pytest.fixture
def short_delay(sandbox):
    """Shorten the visibility delay, during which an undo that finds the before-image reads the item again and again."""
    writes = ("put_item", "update_item", "batch_write_item", "transact_write_items")
    with intercept(contracts=["aws", {"tools": {f"aws.dynamodb.{each}": {"settles_in": "10s"} for each in writes}}]):
        yield


def items(table):
    return sorted(table.scan()["Items"], key=lambda item: (item["id"], item["n"]))


def overwrite(table):
    table.put_item(Item={**KEY, **every_type(2)}, ConditionExpression=Attr("flag").eq(True))


def insert(table):
    table.put_item(Item={**OTHER, **every_type(2)})


def update(table):
    values = {":one": 1, ":more": {"new"}}
    table.update_item(Key=KEY, UpdateExpression="ADD visits :one, ss :more REMOVE bs", ExpressionAttributeValues=values)


def upsert(table):
    table.update_item(Key=OTHER, UpdateExpression="SET x = :x", ExpressionAttributeValues={":x": b"\x01"})


def delete(table):
    table.delete_item(Key=KEY)


def batch(table):
    with table.batch_writer() as writer:
        writer.delete_item(Key=KEY)
        for n in range(26):
            writer.put_item(Item={"id": "c", "n": n})


def transact(table):
    change = {"Key": KEY, "UpdateExpression": "SET flag = :x", "ExpressionAttributeValues": {":x": 7}}
    check = {"Key": {"id": "none", "n": 0}, "ConditionExpression": "attribute_not_exists(id)"}
    parts = {"ConditionCheck": check, "Update": change, "Put": {"Item": OTHER}}
    table.meta.client.transact_write_items(
        TransactItems=[{k: {"TableName": table.name, **v}} for k, v in parts.items()]
    )


def run(table, expression, key=KEY, **values):
    given = {"ExpressionAttributeValues": {f":{name}": value for name, value in values.items()}} if values else {}
    names = {f"#{name}": name for name in ("name", "list", "map", "inner") if f"#{name}" in expression}
    table.update_item(
        Key=key, UpdateExpression=expression, **given, **({"ExpressionAttributeNames": names} if names else {})
    )


def run_elsewhere(table, expression, key=KEY, **values):
    with elsewhere():
        run(table, expression, key, **values)


def rename(table):
    run(table, "SET #name = :x REMOVE bs", x="renamed")


def transact_updates(table, expression="SET flag = :x", **options):
    change = {"Key": KEY, "UpdateExpression": expression, "ExpressionAttributeValues": {":x": 7}}
    table.meta.client.transact_write_items(TransactItems=[{"Update": {"TableName": table.name, **change}}], **options)


def wide(table):
    table.put_item(Item={**KEY, **{f"a{n}": n for n in range(120)}})


@pytest.mark.parametrize("call", [overwrite, insert, update, upsert, delete, batch, transact, wide])
def test_a_write_is_undone(sandbox, table, call):
    before = items(table)
    with sandbox.failing_workflow():
        call(table)
        assert items(table) != before
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_the_items_that_a_batch_left_unprocessed_are_not_restored(sandbox, moto, table):
    before, requests = items(table), [{"DeleteRequest": {"Key": KEY}}, {"PutRequest": {"Item": OTHER}}]
    left = {table.name: [{"DeleteRequest": {"Key": {"id": {"S": "a"}, "n": {"N": "1"}}}}]}

    def process_only_the_put():
        with elsewhere():
            table.put_item(Item=OTHER)
        return Response(json.dumps({"UnprocessedItems": left}))

    moto.faults.append((".BatchWriteItem", process_only_the_put))
    with sandbox.failing_workflow():
        assert table.meta.client.batch_write_item(RequestItems={table.name: requests})["UnprocessedItems"]
        assert len(items(table)) == 2
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_several_writes_of_one_item_are_undone(sandbox, table):
    before = items(table)
    with sandbox.failing_workflow():
        for call in (overwrite, update, update, delete, transact):
            call(table)
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_a_low_level_client_may_write_values_in_any_form(sandbox, connect, table):
    before = items(table)
    item = {"id": {"S": "a"}, "n": {"N": "1"}, "x": {"N": "1.50"}, "b": {"B": "text"}, "s": {"NS": ["2.0", "1e1"]}}
    with sandbox.failing_workflow():
        connect("dynamodb").put_item(TableName=table.name, Item=item)
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def change(table):
    with elsewhere():
        table.update_item(Key=KEY, UpdateExpression="SET flag = :x, ss = :x", ExpressionAttributeValues={":x": "later"})


def replace_set(table):
    run(table, "SET ss = :x", x={"new"})


@pytest.mark.parametrize("call", [overwrite, update, delete, transact])
def test_a_later_change_is_kept(sandbox, table, call):
    with sandbox.failing_workflow():
        call(table)
        change(table)
        later = items(table)
    assert (items(table), incident_kinds(sandbox)) == (later, ["changed_since"])


@pytest.mark.parametrize(
    ("call", "restore"), [(replace_set, ".UpdateItem"), (delete, ".PutItem"), (transact, ".TransactWriteItems")]
)
def test_a_change_between_the_comparison_and_the_restore_is_kept(sandbox, moto, table, call, restore):
    with sandbox.failing_workflow():
        call(table)
        moto.faults.append((restore, lambda: change(table)))
    assert (table.get_item(Key=KEY)["Item"]["ss"], incident_kinds(sandbox)) == ("later", ["changed_since"])


@pytest.mark.parametrize(
    ("call", "operation", "fault"),
    [
        (overwrite, ".PutItem", LOSE_RESPONSE),
        (overwrite, ".PutItem", LOSE_REQUEST),
        (delete, ".DeleteItem", LOSE_REQUEST),
        (rename, ".UpdateItem", LOSE_RESPONSE),
        (transact_updates, ".TransactWriteItems", LOSE_RESPONSE),
        (update, ".UpdateItem", LOSE_REQUEST),
    ],
)
def test_a_write_without_a_response_is_undone(sandbox, moto, table, call, operation, fault):
    before = items(table)
    moto.faults.append((operation, fault))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        call(table)
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_an_update_whose_result_is_unknown_goes_to_an_operator(sandbox, moto, table):
    moto.faults.append((".UpdateItem", LOSE_RESPONSE))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        update(table)
    assert (items(table)[0]["visits"], incident_kinds(sandbox)) == (1, ["changed_since"])


def test_a_refused_retry_does_not_hide_the_first_try(sandbox, moto, connect, table):
    before, retrying = items(table), connect("dynamodb", tries=2, resource=True).Table(table.name)
    moto.faults.append((".PutItem", LOSE_RESPONSE))
    with sandbox.failing_workflow(), pytest.raises(ClientError, match="ConditionalCheckFailed"):
        overwrite(retrying)
    assert (items(table), steps(sandbox)) == (before, ["put_item UNKNOWN"])


def test_the_callers_own_retry_keeps_the_first_before_image(sandbox, moto, table):
    before = items(table)
    moto.faults.append((".DeleteItem", LOSE_RESPONSE))
    with sandbox.failing_workflow():
        with pytest.raises(ConnectionClosedError):
            delete(table)
        delete(table)
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_the_caller_gets_the_services_own_errors(sandbox, connect, table):
    with sandbox.failing_workflow():
        with pytest.raises(ClientError, match=r"ResourceNotFoundException.*PutItem"):
            insert(connect("dynamodb", resource=True).Table("missing"))
        with pytest.raises(ClientError, match=r"ValidationException.*PutItem"):
            table.put_item(Item={"id": "no range key"})
    assert steps(sandbox) == ["put_item FAILED"] * 2


def test_a_failed_condition_is_a_refusal(sandbox, table):
    with sandbox.failing_workflow(), pytest.raises(table.meta.client.exceptions.ConditionalCheckFailedException):
        table.put_item(Item=KEY, ConditionExpression=Attr("id").not_exists())
    assert (steps(sandbox), sandbox.undone()) == (["put_item FAILED"], [])


def test_a_resumed_workflow_gets_the_recorded_response(sandbox, table):
    options = {"UpdateExpression": "ADD visits :one", "ExpressionAttributeValues": {":one": 1}}
    responses = []
    for _ in range(2):
        with open_workflow():
            responses.append(table.update_item(Key=KEY, ReturnValues="ALL_NEW", **options)["Attributes"])
    assert responses == items(table) * 2
    assert responses[1]["visits"] == 1


def test_a_write_whose_before_image_is_too_large_is_not_made(sandbox, table):
    with elsewhere():
        table.put_item(Item={**KEY, "text": "x" * 300_000})
    with sandbox.failing_workflow(), pytest.raises(Rejected, match="can be recorded"):
        delete(table)
    assert len(items(table)) == 1


@pytest.mark.parametrize("fault", [None, LOSE_RESPONSE])
def test_a_new_table_is_deleted_after_its_items(sandbox, moto, connect, name, fault):
    dynamodb = connect("dynamodb", resource=True)
    with sandbox.failing_workflow():
        if fault is None:
            insert(dynamodb.create_table(TableName=name, **SCHEMA))
        else:
            moto.faults.append((".CreateTable", fault))
            with pytest.raises(ConnectionClosedError):
                dynamodb.create_table(TableName=name, **SCHEMA)
    if fault is not None:  # another caller may have created it
        force(sandbox)
    assert name not in [each.name for each in dynamodb.tables.all()]
    assert sandbox.undone()[-1] == "aws.dynamodb.create_table"


def test_a_table_with_another_writers_item_is_kept(sandbox, connect, name):
    with sandbox.failing_workflow():
        table = connect("dynamodb", resource=True).create_table(TableName=name, **SCHEMA)
        with elsewhere():
            insert(table)
    assert (len(items(table)), incident_kinds(sandbox)) == (1, ["changed_since"])


def test_deleting_a_table_is_irreversible(sandbox, table):
    with sandbox.failing_workflow():
        table.meta.client.delete_table(TableName=table.name)
    assert incident_kinds(sandbox) == ["irreversible"]


@pytest.mark.parametrize(
    ("expression", "values"),
    [
        ("SET #map.#inner.flag = :x, fresh = #name REMOVE #map.#inner.null1", {"x": 5}),
        ("set #list = list_append(#list, :x), seen = if_not_exists(seen, :y)", {"x": [1], "y": 2}),
        ("SET #list[1] = :x, #list[9] = :x", {"x": "x"}),
        ("REMOVE #list[0]", {}),
        ("DELETE ss :x ADD ns :y", {"x": {"a", "absent"}, "y": {9, 11}}),
        ("DELETE bs :x ADD fresh :y", {"x": {b"\xff", b"\x01"}, "y": {"a"}}),
        ("SET stock = if_not_exists(stock, :y) - :x", {"x": Decimal("0.1"), "y": 100}),
    ],
)
def test_an_update_is_undone_and_other_attributes_keep_their_later_values(sandbox, table, expression, values):
    [before] = items(table)
    with sandbox.failing_workflow():
        run(table, expression, **values)
        assert items(table) != [before]
        run_elsewhere(table, "SET flag = :x, #map.added = :x", x="later")
    expected = {**before, "flag": "later", "map": {**before["map"], "added": "later"}}
    assert (items(table), sandbox.phase()) == ([expected], "COMPENSATED")


def test_another_writers_members_stay_in_a_set(sandbox, table):
    with sandbox.failing_workflow():
        run(table, "ADD ss :x", x={"a", "ours"})
        run_elsewhere(table, "ADD ss :x", x={"theirs"})
    assert (items(table)[0]["ss"], sandbox.phase()) == ({"z", "a", "m1", "theirs"}, "COMPENSATED")


@pytest.mark.parametrize("expression", ["ADD stock :x", "SET stock = stock + :x", "SET stock = :x + stock"])
@pytest.mark.parametrize("theirs", [5, 2])  # 2 gives the counter its earlier value
def test_a_counter_loses_only_what_the_call_added(sandbox, table, expression, theirs):
    run_elsewhere(table, "SET stock = :x", x=10)
    with sandbox.failing_workflow():
        run(table, expression, x=-2)
        run_elsewhere(table, "ADD stock :x", x=theirs)
    assert (items(table)[0]["stock"], sandbox.phase()) == (10 + theirs, "COMPENSATED")


def test_a_counter_that_another_writer_changes_during_the_call_keeps_that_change(sandbox, moto, table):
    moto.faults.append((".UpdateItem", lambda: run_elsewhere(table, "ADD visits :x", x=5)))
    with sandbox.failing_workflow():
        run(table, "ADD visits :x", x=1)
    assert (items(table)[0]["visits"], sandbox.phase()) == (5, "COMPENSATED")


def test_a_credit_that_others_have_spent_is_taken_back_only_by_force(sandbox, table):
    with sandbox.failing_workflow():
        run(table, "ADD credit :x", x=100)
        run_elsewhere(table, "ADD credit :x", x=-70)
    assert (items(table)[0]["credit"], incident_kinds(sandbox)) == (30, ["changed_since"])
    force(sandbox)
    assert (items(table)[0]["credit"], sandbox.incidents()) == (-70, [])


COUNTING = ["ADD stock :x", "SET stock = stock + :x", "SET stock = if_not_exists(stock, :x) + :x"]


def recreate(table, **attributes):
    table.delete_item(Key=KEY)
    table.put_item(Item={**KEY, **attributes})


RESETS = {
    "to its earlier value": (3, lambda table: run(table, "SET stock = :x", x=10)),
    "to a lower value": (3, lambda table: run(table, "SET stock = :x", x=5)),
    "by recreating the item": (3, lambda table: recreate(table, stock=7)),
    "by removing it": (3, lambda table: run(table, "REMOVE stock")),
    "by removing it after a decrement": (-3, recreate),
    "to text after a decrement": (-3, lambda table: run(table, "SET stock = :x", x="sold out")),
}


@pytest.mark.parametrize("expression", COUNTING)
@pytest.mark.parametrize("how", RESETS)
def test_a_counter_that_another_writer_has_reset_is_kept(sandbox, table, expression, how):
    delta, reset = RESETS[how]
    run_elsewhere(table, "SET stock = :x", x=10)
    with sandbox.failing_workflow():
        run(table, expression, x=delta)
        with elsewhere():
            reset(table)
        theirs = items(table)
    assert (items(table), incident_kinds(sandbox)) == (theirs, ["changed_since"])
    assert "the counter 'stock'" in sandbox.incidents()[0].detail
    force(sandbox)
    is_number = isinstance(theirs[0].get("stock"), Decimal)
    assert items(table) == ([{**theirs[0], "stock": theirs[0]["stock"] - delta}] if is_number else theirs)


@pytest.mark.parametrize(("delta", "theirs"), [(3, 10), (-3, "sold out")])
def test_a_reset_between_the_read_and_the_subtraction_is_kept(sandbox, moto, table, delta, theirs):
    run_elsewhere(table, "SET stock = :x", x=10)
    with sandbox.failing_workflow():
        run(table, "ADD stock :x", x=delta)
        moto.faults.append((".UpdateItem", lambda: run_elsewhere(table, "SET stock = :x", x=theirs)))
    assert (items(table)[0]["stock"], incident_kinds(sandbox)) == (theirs, ["changed_since"])


@pytest.mark.parametrize(
    ("theirs", "left", "kinds"), [("SET stock = stock + :x", 150, []), ("SET stock = :x", 50, ["changed_since"])]
)
def test_a_new_counter_that_another_writer_has_changed_stays(sandbox, table, theirs, left, kinds):
    with sandbox.failing_workflow():
        run(table, "SET stock = if_not_exists(stock, :y) + :x", OTHER, x=1, y=100)
        run_elsewhere(table, theirs, OTHER, x=50)
    assert (items(table)[1]["stock"], incident_kinds(sandbox)) == (left, kinds)


def test_an_increment_just_before_a_new_counter_is_removed_opens_no_incident(sandbox, moto, table):
    with sandbox.failing_workflow():
        run(table, "ADD stock :x", OTHER, x=1)
        moto.faults.append((".DeleteItem", lambda: run_elsewhere(table, "ADD stock :x", OTHER, x=5)))
    assert (items(table)[1]["stock"], sandbox.phase()) == (5, "COMPENSATED")


@pytest.mark.parametrize("expression", COUNTING)
def test_increments_between_and_after_the_workflows_own_open_no_incident(sandbox, table, expression):
    run_elsewhere(table, "SET stock = :x", x=10)
    with sandbox.failing_workflow():
        for delta in (3, -7, 0, 2):
            run(table, expression, x=delta)
            run_elsewhere(table, expression, x=7)
    assert (items(table)[0]["stock"], sandbox.phase()) == (38, "COMPENSATED")


@pytest.mark.parametrize(("deltas", "returned"), [([1, 1, 1, 1], "UPDATED_NEW"), ([-5, 1, -5, 1], "NONE")])
def test_the_threads_of_a_workflow_do_not_take_each_other_for_other_writers(sandbox, table, deltas, returned):
    def count(delta):
        change = {"UpdateExpression": "ADD visits :x", "ExpressionAttributeValues": {":x": delta}}
        table.update_item(Key=OTHER, ReturnValues=returned, **change)

    before = items(table)
    with sandbox.failing_workflow(), ThreadPoolExecutor(len(deltas)) as pool:
        for each in [pool.submit(contextvars.copy_context().run, count, delta) for delta in deltas]:
            each.result()
        assert items(table)[1]["visits"] == sum(deltas)
    assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("returned", ["UPDATED_NEW", "ALL_OLD"])
@pytest.mark.parametrize(("theirs", "left", "kinds"), [(0, 10, []), (1, 12, ["changed_since"])])
def test_a_sequence_is_not_set_back_after_another_has_drawn_a_number(sandbox, table, returned, theirs, left, kinds):
    run_elsewhere(table, "SET serial = :x", x=10)
    drawing = {"UpdateExpression": "ADD serial :x", "ExpressionAttributeValues": {":x": 1}}
    with sandbox.failing_workflow():
        table.update_item(Key=KEY, **drawing, ReturnValues=returned)
        run_elsewhere(table, "ADD serial :x", x=theirs)
    assert (items(table)[0]["serial"], incident_kinds(sandbox)) == (left, kinds)


@pytest.mark.parametrize(
    ("condition", "theirs", "left", "kinds"),
    [("eq", 0, 10, []), ("eq", 1, 12, ["changed_since"]), ("lte", 1, 11, [])],
)
def test_a_version_number_is_not_set_back_after_another_has_raised_it(sandbox, table, condition, theirs, left, kinds):
    run_elsewhere(table, "SET revision = :x", x=10)
    raising = {"UpdateExpression": "SET revision = revision + :x", "ExpressionAttributeValues": {":x": 1}}
    with sandbox.failing_workflow():
        table.update_item(Key=KEY, **raising, ConditionExpression=getattr(Attr("revision"), condition)(10))
        run_elsewhere(table, "ADD revision :x", x=theirs)
    assert (items(table)[0]["revision"], incident_kinds(sandbox)) == (left, kinds)


def test_a_counter_is_not_subtracted_from_again_after_a_lost_response(sandbox, table):
    run_elsewhere(table, "SET visits = :x", x=5)
    sandbox.lose_undo_answer("aws.dynamodb.update_item")
    with sandbox.failing_workflow():
        run(table, "ADD visits :x", x=1)
        run_elsewhere(table, "ADD visits :x", x=1)
    assert (items(table)[0]["visits"], len(sandbox.incidents())) == (6, 1)


def test_a_counter_that_others_move_back_does_not_pass_for_undone_after_a_lost_undo(sandbox, moto, table):
    run_elsewhere(table, "SET visits = :x", x=10)
    with sandbox.failing_workflow():
        run(table, "ADD visits :x", x=-1)
        run_elsewhere(table, "ADD visits :x", x=1)
        moto.faults.append((".UpdateItem", LOSE_REQUEST))
    assert (items(table)[0]["visits"], len(sandbox.incidents())) == (10, 1)


def test_a_counter_that_a_hidden_retry_changed_twice_goes_to_an_operator(sandbox, moto, connect, table):
    moto.faults.append((".UpdateItem", LOSE_RESPONSE))
    with sandbox.failing_workflow():
        run(connect("dynamodb", tries=2, resource=True).Table(table.name), "ADD visits :x", x=1)
    assert (items(table)[0]["visits"], incident_kinds(sandbox)) == (2, ["changed_since"])


@pytest.mark.parametrize(("names", "incidents"), [(["second"], []), (["first", "second"], ["changed_since"])])
@pytest.mark.usefixtures("short_delay")
def test_a_value_that_someone_put_back_is_not_taken_for_an_earlier_calls(sandbox, table, names, incidents):
    run_elsewhere(table, "SET #name = :x", x="original")
    put_back = ["original", *names][-2]
    with sandbox.failing_workflow():
        for name in names:
            run(table, "SET #name = :x", x=name)
        run_elsewhere(table, "SET #name = :x", x=put_back)
    assert (items(table)[0]["name"], incident_kinds(sandbox)) == (put_back, incidents)
    if incidents:
        force(sandbox)
    assert (items(table)[0]["name"], sandbox.phase()) == ("original", "COMPENSATED")


def put_in_batch(table, item):
    table.meta.client.batch_write_item(RequestItems={table.name: [{"PutRequest": {"Item": item}}]})


def put_in_transaction(table, item):
    table.meta.client.transact_write_items(TransactItems=[{"Put": {"TableName": table.name, "Item": item}}])


WRITERS = {
    "put": lambda table, value: table.put_item(Item={**OTHER, "x": value}),
    "batch": lambda table, value: put_in_batch(table, {**OTHER, "x": value}),
    "transaction": lambda table, value: put_in_transaction(table, {**OTHER, "x": value}),
    "update": lambda table, value: run(table, "SET x = :x", OTHER, x=value),
    "counter": lambda table, value: run(table, "ADD x :x", OTHER, x=1),
}


@pytest.mark.parametrize("how", WRITERS)
@pytest.mark.usefixtures("short_delay")
def test_a_new_item_is_kept_if_someone_has_reverted_the_second_write(sandbox, table, how):
    with sandbox.failing_workflow():
        WRITERS[how](table, 1)
        WRITERS[how](table, 2)
        run_elsewhere(table, "SET x = :x", OTHER, x=1)
    assert (items(table)[1:], incident_kinds(sandbox)) == ([{**OTHER, "x": 1}], ["changed_since"])


@pytest.mark.parametrize("how", WRITERS)
def test_writing_the_same_value_twice_opens_no_incident(sandbox, table, how):
    with sandbox.failing_workflow():
        WRITERS[how](table, 1)
        WRITERS[how](table, 1)
    assert (items(table)[1:], sandbox.phase()) == ([], "COMPENSATED")


def test_an_item_that_someone_put_back_after_its_deletion_is_kept(sandbox, table):
    with sandbox.failing_workflow():
        table.put_item(Item=OTHER)
        table.delete_item(Key=OTHER)
        with elsewhere():
            table.put_item(Item=OTHER)
    assert (OTHER in items(table), incident_kinds(sandbox)) == (True, [])


def test_a_new_item_keeps_the_attributes_that_others_have_added(sandbox, table):
    with sandbox.failing_workflow():
        upsert(table)
        run_elsewhere(table, "SET theirs = :x", OTHER, x=1)
    assert (items(table)[1], sandbox.phase()) == ({**OTHER, "theirs": 1}, "COMPENSATED")


def test_a_write_right_after_the_call_is_not_taken_for_part_of_it(sandbox, connect, table):
    hooked = connect("dynamodb", resource=True).Table(table.name)
    later = lambda **_: run_elsewhere(table, "SET #name = :x", x="theirs")  # noqa: E731
    hooked.meta.client.meta.events.register("response-received.dynamodb.UpdateItem", later)
    with sandbox.failing_workflow():
        rename(hooked)
    assert (items(table)[0]["name"], incident_kinds(sandbox)) == ("theirs", ["changed_since"])


def test_a_forced_restore_changes_only_the_attributes_of_the_call(sandbox, table):
    [before] = items(table)
    with sandbox.failing_workflow():
        rename(table)
        run_elsewhere(table, "SET #name = :x, flag = :x", x="theirs")
    force(sandbox)
    assert (items(table), sandbox.incidents()) == ([{**before, "flag": "theirs"}], [])


def test_only_earlier_writes_of_the_same_item_wait_behind_an_incident(sandbox, table):
    run_elsewhere(table, "SET x = :x", OTHER, x=0)
    with sandbox.failing_workflow():
        overwrite(table)
        run(table, "SET added = :x", x="ours")
        run(table, "SET x = :x", OTHER, x=1)
        run_elsewhere(table, "SET added = :x", x="theirs")
    assert (items(table)[1]["x"], incident_kinds(sandbox)) == (0, ["changed_since"])
    force(sandbox)
    assert (items(table), sandbox.incidents()) == ([{**KEY, **every_type(1)}, {**OTHER, "x": 0}], [])


@pytest.mark.parametrize(
    "call",
    [
        lambda table: table.put_item(Item={**KEY, **every_type(1)}),
        lambda table: run(table, "SET flag = :x", x=True),
        lambda table: table.delete_item(Key=OTHER),
    ],
    ids=["put", "update", "delete"],
)
def test_a_write_that_changes_nothing_has_nothing_to_undo(sandbox, table, call):
    with sandbox.failing_workflow():
        call(table)
        change(table)
        run_elsewhere(table, "SET x = :x", OTHER, x=1)
        later = items(table)
    assert (items(table), sandbox.phase()) == (later, "COMPENSATED")


@pytest.mark.parametrize(
    ("call", "operation"), [(insert, ".PutItem"), (delete, ".DeleteItem"), (upsert, ".UpdateItem")]
)
def test_another_writers_equal_insert_or_delete_is_not_taken_for_a_lost_one(sandbox, moto, table, call, operation):
    moto.faults.append((operation, LOSE_REQUEST))
    with sandbox.failing_workflow():
        with pytest.raises(ConnectionClosedError):
            call(table)
        with elsewhere():
            call(table)
        theirs = items(table)
    assert (items(table), len(sandbox.incidents())) == (theirs, 1)


def replay_token(moto):
    """Answer the next transaction as DynamoDB answers a token that it has seen. moto ignores tokens."""
    moto.faults.append((".TransactWriteItems", Response("{}")))


def test_a_replayed_transaction_is_not_undone(sandbox, moto, table):
    run_elsewhere(table, "ADD visits :x", x=7)
    replay_token(moto)
    with sandbox.failing_workflow():
        transact_updates(table, "ADD visits :x", ClientRequestToken="order-1")
    assert (items(table)[0]["visits"], sandbox.phase()) == (7, "COMPENSATED")


def test_a_replayed_transaction_that_was_undone_is_an_error(sandbox, moto, table):
    with sandbox.failing_workflow("first"):
        transact_updates(table, ClientRequestToken="order-1")
    replay_token(moto)
    with sandbox.failing_workflow(), pytest.raises(Rejected, match="has since been undone"):
        transact_updates(table, ClientRequestToken="order-1")
    assert (items(table)[0]["flag"], sandbox.incidents()) == (True, [])


def test_an_update_with_the_whole_images_of_release_0_3_0_is_undone(moto, table):
    old, before = contract("aws.dynamodb.update_item", effect="compensable"), items(table)

    @old.capture
    def read(**call):
        if dynamodb_items.current_sender.get() is None:
            return dynamodb_items.read_items(**call)
        return [{"Item": item} for item in dynamodb_items._read(call, dynamodb_items._list_writes(call))[1]]

    @old.restore
    def restore(step: Step):
        return dynamodb_items.restore_items(step)

    with Sandbox() as sandbox, intercept(contracts=[old]):
        with sandbox.failing_workflow():
            update(table)
        assert (items(table), sandbox.phase()) == (before, "COMPENSATED")


def test_a_table_that_another_writer_has_tagged_is_deleted_only_by_force(sandbox, connect, name):
    client = connect("dynamodb")
    with sandbox.failing_workflow():
        created = client.create_table(TableName=name, Tags=[{"Key": "ours", "Value": "a"}], **SCHEMA)
        with elsewhere():
            client.tag_resource(ResourceArn=created["TableDescription"]["TableArn"], Tags=[{"Key": "b", "Value": "c"}])
    assert "the tag 'b'" in sandbox.incidents()[0].detail
    assert "the tag 'ours'" not in sandbox.incidents()[0].detail
    force(sandbox)
    assert name not in client.list_tables()["TableNames"]


def move_slots(table, by):
    table.update_item(
        Key=KEY, UpdateExpression="ADD busy :by", ExpressionAttributeValues={":by": by}, ReturnValues="UPDATED_NEW"
    )


@pytest.mark.parametrize("others", [0, 1, -1])
@pytest.mark.parametrize("moves", [(1, -1), (-2, 2), (1, 1, -1, -1), (1, -1, 1, -1)])
def test_moves_of_a_counter_that_cancel_out_are_not_undone(sandbox, moto, table, moves, others):
    with elsewhere():
        move_slots(table, 5)
    with sandbox.failing_workflow():
        move_slots(table, moves[0])
        with elsewhere():
            move_slots(table, others)
        for by in moves[1:]:
            move_slots(table, by)
    assert (items(table)[0]["busy"], incident_kinds(sandbox), sandbox.phase()) == (5 + others, [], "COMPENSATED")


def test_a_move_without_its_opposite_is_undone(sandbox, table):
    with elsewhere():
        move_slots(table, 5)
    with sandbox.failing_workflow():
        for by in (1, 1, -1, 3):
            move_slots(table, by)
    assert (items(table)[0]["busy"], incident_kinds(sandbox)) == (5, [])


def test_a_move_is_undone_if_its_opposite_came_before_the_savepoint(sandbox, table):
    with elsewhere():
        move_slots(table, 5)
    with sandbox.failing_workflow() as opened:
        move_slots(table, 1)
        opened.savepoint("taken")
        move_slots(table, -1)
        opened.undo_to("taken")
        assert items(table)[0]["busy"] == 6
    assert (items(table)[0]["busy"], incident_kinds(sandbox)) == (5, [])


def test_moves_are_undone_one_by_one_if_another_call_wrote_the_item_between_them(sandbox, table):
    with elsewhere():
        move_slots(table, 5)
    with sandbox.failing_workflow():
        move_slots(table, 1)
        table.update_item(Key=KEY, UpdateExpression="SET busy = :n", ExpressionAttributeValues={":n": 10})
        move_slots(table, -1)
    assert (items(table)[0]["busy"], incident_kinds(sandbox)) == (5, [])
