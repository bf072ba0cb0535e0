"""Check the lanes that a test's calls use. The sandbox serves every lane, which an installation does not."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping

from amends.common.errors import SettingsWrong
from amends.tools.lanes import describe_missing_lane, find_similar_lane

UsedLanes = Mapping[str, Collection[str]]  # the tools that were called, by lane


def list_missing(used: UsedLanes, lanes: Collection[str]) -> list[str]:
    """Describe each used lane that is not among `lanes`."""
    return [describe_missing_lane(lane, tools, lanes) for lane, tools in used.items() if lane not in lanes]


def list_doubts(used: UsedLanes) -> Iterator[str]:
    """Describe the lanes that the settings lack or, if the settings list none, those that look misspelt."""
    if listed := _read_listed_lanes():
        yield from list_missing(used, listed)
        return
    names = {"default", *(tool.partition(".")[0] for tools in used.values() for tool in tools), *used}
    for lane, tools in used.items():
        if lane != "default" and (similar := find_similar_lane(lane, names)):
            yield (
                f"the lane {lane!r} of {', '.join(sorted(tools))} resembles {similar!r}; is one of them misspelt? The "
                "sandbox serves every lane. Pass Sandbox(lanes=[...]) to check them against your installation's."
            )


def _read_listed_lanes() -> Collection[str]:
    if not (os.environ.get("AMENDS_KAFKA__LANES") or os.environ.get("AMENDS_CONFIG_FILE")):
        return ()  # a test must not depend on whether `amends up` is running
    from amends.kafka.settings import KafkaSettings, load_settings  # loads the Kafka client

    try:
        kafka = load_settings(KafkaSettings, "kafka")
    except SettingsWrong:  # the sandbox needs no Kafka settings
        return ()
    return kafka.lanes if "lanes" in kafka.model_fields_set else ()
