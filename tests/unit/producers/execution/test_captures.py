import pytest

from amends.producers.execution.captures import name_records
from amends.producers.model.outcome import Call
from amends.schemas.contract import Contract, Effect
from amends.tools.arguments.resource_keys import RECORD_KEY

OF_A_REST_RESOURCE = ("'shop'", f"{{{RECORD_KEY}: ['order', input.id]}}")


@pytest.mark.parametrize(
    ("resources", "own_key", "other", "is_shared"),
    [
        (OF_A_REST_RESOURCE, "", {"id": 1, "note": "b"}, True),
        (OF_A_REST_RESOURCE, "", {"id": 2, "note": "a"}, False),
        (("'repository'",), "", {"id": 2, "note": "a"}, False),
        (("'repository'",), "", {"id": 1, "note": "a"}, True),
        (("'repository'",), None, {"id": 2, "note": "a"}, True),
        (("input.id", "input.omitted"), None, {"id": 2, "note": "a"}, False),
    ],
)
def test_which_calls_write_one_record(resources, own_key, other, is_shared):
    contract = Contract("shop.update", Effect.REVERSIBLE, resources=resources)
    one, another = (Call(contract, b"", each, own_key=own_key) for each in ({"id": 1, "note": "a"}, other))
    assert bool(name_records(one) & name_records(another)) == is_shared
