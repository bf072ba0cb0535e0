"""A circuit breaker's incident counts the waiting workflows of all partitions."""

from __future__ import annotations

from dataclasses import replace

from amends.console.views.incident_versions import combine_partition_records
from amends.processors.throttling.circuit_breaker import Breaker, build_breaker_incident
from amends.schemas.rules.amounts import money_of


def reported(partition, waiting, opened_at_ms=5):
    return build_breaker_incident("pay.charge", "pay", Breaker(opened_at_ms=opened_at_ms), waiting, partition, 9)


def test_open_partitions_are_added_up_whichever_release_reports_them():
    old = replace(reported(2, 0), summary="undos of pay.charge fail: 7 workflows of partition 2 wait", attributes={})
    total = combine_partition_records([reported(0, 15), reported(1, 25), old, reported(3, 4, opened_at_ms=0)])
    assert total.summary == "undos of pay.charge keep failing: at least 47 workflows are waiting"


def test_one_partitions_amount_is_not_shown_as_the_total():
    share = replace(reported(0, 1), attributes={**reported(0, 1).attributes, "amount": "10", "currency": "EUR"})
    assert money_of(combine_partition_records([share, reported(1, 14)]).attributes) is None
