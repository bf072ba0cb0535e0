from decimal import Decimal

from amends.console.rewind.limits import AloneLimits
from amends.console.rewind.model import Impact, Rewind, Selection, Totals


def test_the_reason_for_a_second_operator_names_every_currency_above_its_limit():
    impact = Impact(to_undo=Totals(1, 3, {"EUR": "5", "INR": "81500", "USD": "7200000"}))
    rewind = Rewind("rw1", Selection(), "ann", 0, count=1, impact=impact)
    assert AloneLimits(10, {"USD": Decimal(50)}).explain(rewind, "ann", []) == (
        "It undoes 81,500.00 INR and 7,200,000.00 USD, and one person may undo 10,000.00 INR and 50.00 USD."
    )
