"""The ids that amends derives from those of Temporal. They are stored in the ledger, so they must not change."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from urllib.parse import quote

from temporalio.api.common.v1 import Payload

from amends.producers.extension import WORKFLOW_ID_BYTES_MAX

NUMBER_HEADER = "amends-activity"


def namespace_prefix(namespace: str) -> str:
    """Return the start of the amends ids of a namespace's workflows."""
    return f"temporal/{quote(namespace, safe='')}/"


def build_workflow_id(namespace: str, workflow_id: str, first_run_id: str) -> str:
    """Return an amends workflow id. Temporal's workflow id is left out if it is too long."""
    whole = f"{namespace_prefix(namespace)}{workflow_id}/{first_run_id}"
    return whole if len(whole.encode()) <= WORKFLOW_ID_BYTES_MAX else f"{namespace_prefix(namespace)}/{first_run_id}"


def parse_workflow_id(namespace: str, amends_id: str) -> tuple[str, str]:
    """Return Temporal's workflow id, or "" if it was left out, and the first run id."""
    workflow_id, _, first_run_id = amends_id.removeprefix(namespace_prefix(namespace)).rpartition("/")
    return workflow_id, first_run_id


def number_header(number: int) -> Payload:
    """Return the header that numbers an activity whose own id does not identify it."""
    return Payload(metadata={"encoding": b"json/plain"}, data=str(number).encode())


def build_activity_id(run_id: str, activity_id: str, headers: Mapping[str, Payload], scheduled: datetime) -> str:
    """Return an id that differs between activities, and is the same for all attempts of one.

    Temporal's default ids count the activities of a run. An id that the workflow chose can be used again, and a local
    activity gets a new id after a long backoff, so the plugin numbers those. If the workflow's worker does not have the
    plugin, the time of scheduling tells apart the uses of a chosen id.
    """
    if NUMBER_HEADER in headers and headers[NUMBER_HEADER].data.isdigit():
        return f"{run_id}/n{headers[NUMBER_HEADER].data.decode()}"
    if activity_id.isdigit():
        return f"{run_id}/{activity_id}"
    return f"{run_id}/{activity_id}@{round(scheduled.timestamp() * 1_000_000) // 1000}"
