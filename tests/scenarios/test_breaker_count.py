"""A circuit breaker's incident keeps counting the workflows that fail during a pause."""

from __future__ import annotations

from amends.tools import NotUndone, compensable


def test_the_count_grows_before_the_next_trial(pipeline, monkeypatch):
    order = compensable("shop.order")(lambda: None)
    order.undo(arguments={}, attempts=50, breaker_failures=2)(lambda: NotUndone("503"))
    pipeline.tools.add(order)
    admission, published = pipeline.partition._admission, []
    due = admission.incidents
    monkeypatch.setattr(admission, "incidents", lambda *times: published.extend(found := due(*times)) or found)

    def fail(numbers):
        for number in numbers:
            with pipeline.failing(id=f"w{number}"):
                order()

    fail(range(3))
    pipeline.work(400)
    pauses = admission.breaker("shop.order").pauses
    for _ in range(1_000):
        if admission.breaker("shop.order").pauses > pauses:
            break
        pipeline.work(1)
    fail(range(3, 13))
    pipeline.work(15)
    assert admission.breaker("shop.order").pauses == pauses + 1
    assert int(published[-1].attributes["waiting"]) >= 12  # the workflow of the last trial may still be backing off
