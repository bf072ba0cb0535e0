"""Generates `docs/reference/engines.md` from the durable engines' adapters and their tested examples."""

from tests.docs.markdown import page
from tests.docs.topics import sections
from tests.docs.topics._examples import show_example

_MODULES = {
    "Activities": "durable.activities",
    "Modes and gates": "durable.options",
    "Shared work": "durable.shared_work",
    "The watcher": "durable.watcher",
    "Cost": "durable.attempt",
    "Temporal": "temporal",
}


def render() -> str:
    blocks = [
        "Start with [the guide](../guide/durable-engines.md). An *activity* is also a Restate action or a DBOS step.\n"
        "All adapters take the same [options](api.md#amendsintegrationsdurableoptions).",
        *sections({heading: f"amends.integrations.{module}" for heading, module in _MODULES.items()}),
    ]
    for engine in ("Restate", "DBOS"):
        heading, introduction, *rules = sections({engine: f"amends.integrations.{engine.lower()}"})
        blocks += [heading, introduction, show_example(f"engines/orders/{engine.lower()}_example"), *rules]
    return page("Rules for durable engines", blocks)
