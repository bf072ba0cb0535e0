"""A tool's amount and a workflow's tenant reach the ledger and the incidents."""

import decimal
from decimal import Decimal
from types import SimpleNamespace

import pytest
from tests.support.pipeline import memory_pipeline

from amends.producers import workflow
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.rules.amounts import money_of
from amends.tools import ContractError, irreversible, unclassified
from amends.tools.arguments.amounts import recorded_amount
from amends.tools.overrides.from_data import contract_from

CENTS = {"amount": "input.value", "currency": "input.currency", "amount_unit": "minor"}
EUROS = {"amount": "input.value", "currency": "eur"}


@pytest.fixture
def pipeline(monkeypatch):
    yield from memory_pipeline(monkeypatch)


def at_stake(pipeline):
    (incident,) = pipeline.incidents.values()
    money = money_of(incident.attributes)
    return money and f"{money.amount:f} {money.currency}".rstrip()


CASES = [
    (CENTS, 1250, "usd", "12.50 USD"),
    (CENTS, 1250, "jpy", "1250 JPY"),
    (CENTS, "1250", "KWD", "1.250 KWD"),
    ({**CENTS, "amount_unit": 6}, 1, "usdc", "0.000001 USDC"),
    (EUROS, 19.99, None, "19.99 EUR"),
    (EUROS, Decimal("12345678901234567.10"), None, "12345678901234567.10 EUR"),
    (EUROS, -5, None, "-5 EUR"),
    ({"amount": "input.value"}, 0, None, "0"),
    ({**CENTS, "amount_unit": "major"}, 7, "<b>", "7"),
    (CENTS, 1250, None, None),
    *((EUROS, bad, None, None) for bad in (None, True, "12,50", float("nan"), "1e999999999", 10**30, [1], object())),
    ({"amount": "sum(input.value)"}, "text", None, None),
]


@pytest.mark.parametrize(("options", "value", "currency", "expected"), CASES, ids=range(len(CASES)))
def test_an_amount_is_exact_or_left_out_and_never_fails_the_call(pipeline, options, value, currency, expected):
    @irreversible("shop.wire", **options)
    def wire(value, currency):
        return "sent"

    with pipeline.failing(wire), decimal.localcontext(prec=3):
        assert wire(value, currency) == "sent"
    assert at_stake(pipeline) == expected


def test_an_amount_can_come_from_a_result_object(pipeline):
    @unclassified("shop.charge", amount="output.total", currency="output.currency", amount_unit="minor")
    def charge():
        return SimpleNamespace(total=999, currency="gbp")

    with pipeline.failing(charge):
        charge()
    assert at_stake(pipeline) == "9.99 GBP"


def test_a_call_that_never_returned_has_the_amount_of_its_input(pipeline):
    @unclassified("shop.charge", **EUROS)
    def charge(value):
        raise TimeoutError

    with pipeline.failing(charge):
        charge(40)
    pipeline.work(10)
    assert at_stake(pipeline) == "40 EUR"


def test_a_contract_file_declares_an_amount_and_replaces_that_of_the_code():
    below = contract_from("pay.charge", {"effect": "irreversible", **CENTS})
    call = {"value": 5, "currency": "usd"}
    assert recorded_amount(contract_from("pay.charge", {}, over=below), call) == {"amount": "0.05", "currency": "USD"}
    assert recorded_amount(contract_from("pay.charge", EUROS, over=below), call) == {"amount": "5", "currency": "EUR"}
    with pytest.raises(ContractError, match=r"pay\.charge\.amount"):
        contract_from("pay.charge", {"amount": "value"})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"amount": 5}, "must be a JMESPath expression"),
        ({"amount": "input.valeu"}, "did you mean 'value'"),
        ({"amount": "input.["}, "not valid JMESPath"),
        ({"currency": "EUR"}, "needs `amount`"),
        ({**EUROS, "amount_unit": "cents"}, "amount_unit='cents'"),
        ({"amount": "input.value", "amount_unit": "minor"}, "needs `currency`"),
        ({**EUROS, "currency": "value"}, "must start from input or output"),
    ],
)
def test_a_wrong_declaration_is_rejected(options, message):
    with pytest.raises(ContractError, match=message):
        irreversible("shop.wire", **options)(lambda value: None).tool.contract  # noqa: B018 - validated on first use


@pytest.mark.parametrize(("label", "other"), [("tenant", "release"), ("release", "tenant")])
@pytest.mark.parametrize("other_value", [None, "v7"])
def test_children_inherit_the_tenant_and_the_release(pipeline, label, other, other_value):
    with workflow("parent", **{label: "Müller: A+B@1~2", other: other_value}) as parent:
        with workflow("nested"), workflow("grandchild"):
            pass
        with workflow("own", **{label: "other"}), workflow("detached", detached=True):
            pass
        with workflow("remote", parent=parent.reference()):
            pass
    started = [e for e in pipeline.all_events() if isinstance(e, WorkflowEvent) and e.status is WorkflowStatus.STARTED]
    assert {event.attributes.get(other) for event in started if event.workflow_id != "detached"} == {other_value}
    assert {event.workflow_id: event.attributes.get(label) for event in started} == {
        **dict.fromkeys(("parent", "nested", "grandchild", "remote"), "Müller: A+B@1~2"),
        "own": "other",
        "detached": None,
    }


@pytest.mark.parametrize("label", ["tenant", "release"])
@pytest.mark.parametrize("value", [7, "a\nb", "x" * 257, "\ud800"], ids=range(4))
def test_an_invalid_tenant_or_release_is_rejected(label, value):
    with pytest.raises(ValueError, match=f"{label} must be a string"):
        workflow("w", **{label: value})
