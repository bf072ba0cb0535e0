"""Incidents and dead letters."""

from amends.schemas.attributes.declaration import FLAG, JSON, LIST, NUMBER, TEXT, declare

ACKNOWLEDGED_BY = declare("acknowledged_by", "Incident", TEXT, "0.3.0")
"""The operator who has acknowledged the open incident's page."""

DECIDED_BY = declare("decided_by", "Incident", TEXT, "0.3.0")
"""The operator whose event has closed the incident, whereas `closed_by` is prose and may be a reason."""

UNCONFIRMED = declare("unconfirmed", "Incident", TEXT, "0.2.0")
"""The decision that awaits a second operator."""

UNCONFIRMED_BY = declare("unconfirmed_by", "Incident", TEXT, "0.2.0")
"""The operator who has made that decision."""

OUTSTANDING_UNDO = declare("owed", "Incident", FLAG, "0.2.0")
"""On an `unknown` incident, the call is marked for compensation, although the workflow may continue."""

BREAKER_WAITING = declare("waiting", "Incident", NUMBER, "0.3.0")
"""On `breaker_open` and `lane_unserved`, how many workflows wait in the reporting partition."""

PAUSED_BY = declare("paused_by", "Incident", TEXT, "0.3.0")
"""On `paused` and `blocked`, the operator."""

APPROVAL_EPOCH = declare("epoch", "Incident", NUMBER, "0.2.0")
"""On `approval`, the workflow's epoch at the request."""

APPROVAL_VERSION = declare("version", "Incident", NUMBER, "0.2.0")
"""On `approval`, the version that a decision must quote."""

ARGUMENT_DIGEST = declare("argument_digest", "Incident", TEXT, "0.2.0")
"""On `approval`, the digest of the tool's name and arguments."""

REQUESTED_BY = declare("requested_by", "Incident WorkflowEvent", TEXT, "0.2.0")
"""On `approval`, the user or agent who has asked, and who cannot approve. On STARTED, the user, if any."""

REQUESTED_OFFSET = declare("requested_offset", "Incident", NUMBER, "0.2.0")
"""On `approval`, the offset of the call's REQUESTED."""

UNTIL_MS = declare("until_ms", "Incident", NUMBER, "0.2.0")
"""On `approval`, when the request expires."""

IGNORED_COUNT = declare("count", "Incident", NUMBER, "0.3.0")
"""On `unverified_decision`, how many decisions the partition has ignored."""

IGNORED_RANGES = declare("ignored", "Incident", LIST, "0.4.0")
"""On `unverified_decision`, the latest offset ranges in which every decision was ignored, such as `9-12`."""

IGNORED_WORKFLOW = declare("workflow_id", "Incident", TEXT, "0.3.0")
"""On `unverified_decision`, the workflow that the latest one has named."""

CLAIMED_BY = declare("claimed_by", "Incident", TEXT, "0.3.0")
"""On `unverified_decision`, the operator whom the latest one has named."""

AGENT_ID = declare("agent_id", "DeadLetter", TEXT, "0.6.0")
"""The agent of the dead letter's workflow."""

RECORDS = declare("records", "Incident DeadLetter", JSON, "1.0.0")
"""An object with up to ten of the `input:` and `output:` entries of the step's `external_resource_ids`."""
