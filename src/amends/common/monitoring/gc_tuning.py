"""Garbage collector tuning for the processor and the compensator, which run in processes that amends owns."""

from __future__ import annotations

import gc

# The thresholds of the three generations. Python's defaults are 700, 10 and 10.
YOUNG = 20_000
MIDDLE = 20
OLD = 20


def tune_garbage_collector() -> None:
    """Collect cyclic garbage less often, and exempt the objects that already exist. Call this once after startup.

    State, records and tasks create almost no cycles but thousands of medium-lived objects. With the default thresholds,
    collection takes 5% of a processor's time and 9% of a compensator's under load. The collector stays enabled because
    user handlers may create cycles.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG, MIDDLE, OLD)
