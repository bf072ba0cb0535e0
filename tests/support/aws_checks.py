"""Helpers for the tests of the AWS contracts."""

import contextlib

from amends.producers import workflow
from amends.schemas.facts import StepEvent
from amends.tools.calling.exemption import exempt as elsewhere

__all__ = ["elsewhere", "force", "incident_kinds", "open_workflow", "read_object", "steps"]


def incident_kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def steps(sandbox):
    """Return "<method> <status>" for the outcome of each call."""
    events = (each for each in sandbox.events() if isinstance(each, StepEvent))
    return [f"{e.tool_name.split('.')[-1]} {e.status}" for e in events if e.status not in ("STARTED", "HEARTBEAT")]


def read_object(s3, bucket, key):
    try:
        return s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    except s3.exceptions.NoSuchKey:
        return None


@contextlib.contextmanager
def open_workflow():
    """Start or resume the workflow "test", and leave it paused."""
    with workflow("test", on_existing="resume") as opened:
        yield
        opened.pause("for the test", lasting="1h")


def force(sandbox):
    """Decide, as an operator, to run the undo of the only incident anyway."""
    [incident] = sandbox.incidents()
    sandbox.decide(incident, "undo-anyway")
