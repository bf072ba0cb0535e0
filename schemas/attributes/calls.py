"""A tool call's events, and the calls whose caller got no result."""

from amends.schemas.attributes.declaration import FLAG, JSON, LIST, TEXT, declare

FENCE = declare("fence", "StepEvent", TEXT, "0.2.0")
"""On STARTED, `strict` if the agent waits until the processor has seen the event."""

OWN_KEY = declare("own_key", "StepEvent", TEXT, "0.3.0")
"""On STARTED, the caller's own idempotency key, which was sent in place of the step's."""

SITES = declare("sites", "WorkflowEvent", LIST, "0.9.0")
"""Written only by agents of 0.9.0, on the HEARTBEAT of a pause or `leave_open`: digests of its calls' lines of code."""

DOUBLED = declare("doubled", "WorkflowEvent", LIST, "0.9.0")
"""Written only by agents of 0.9.0, on SUCCEEDED: pairs of a step and an earlier one that it may stand for."""

UNSET = declare("unset", "StepEvent", JSON, "0.2.0")
"""On STARTED, a list of the unset fields of each pydantic model among the arguments, for a re-send.

Its codec is `tools.arguments.unset_fields`.
"""

ENCRYPTED_VALUE = declare("encrypted.", "StepEvent", TEXT, "0.2.0")
"""Followed by a parameter of the undo, that secret's digest, a colon, and its encrypted value in base64."""

AMOUNT = declare("amount", "StepEvent Incident DeadLetter Contract", TEXT, "0.3.0")
"""What is at stake, as an exact decimal in major units such as `12.50`, or in a contract the expression for it.

Of a step's events, the last one that has an amount holds.
"""

CURRENCY = declare("currency", "StepEvent Incident DeadLetter Contract", TEXT, "0.3.0")
"""Beside `amount`, its currency in upper case if that is known, or in a contract a code or an expression."""

LABEL = declare("label", "StepEvent Contract", TEXT, "0.8.0")
"""In a contract, the template that names a call for a customer, and on STARTED the filled label of the tool whose code
has made the call.
"""

OPEN_LABEL = declare("open_label", "StepEvent", TEXT, "0.9.0")
"""On STARTED, that tool's label, in which the fields of its result are still to be filled."""

MADE_BY = declare("made_by", "StepEvent", TEXT, "0.8.0")
"""On STARTED, the name of the tool whose code has made the call, a space, and a digest of that tool's arguments."""

MADE_FOR = declare("made_for", "StepEvent", LIST, "1.0.0")
"""Beside `made_by`, the digests of the resources that this tool declares."""

LATE = declare("late", "StepEvent", FLAG, "0.2.0")
"""On an outcome, the agent had stopped waiting and did not receive it."""

UNDO_UNRESOLVED = declare("undo_unresolved", "StepEvent", TEXT, "0.1.0")
"""On an outcome, why the undo's arguments could not be resolved."""

WRITTEN_UNREAD = declare("written_unread", "StepEvent", TEXT, "0.2.0")
"""On SUCCEEDED, why the after-image is missing."""

UNDO_ABANDONED = declare("undo_abandoned", "WorkflowEvent", FLAG, "0.3.0")
"""On STARTED, the agent will list its abandoned calls when it reports success."""

ABANDONED = declare("abandoned", "WorkflowEvent WorkflowEcho", LIST, "0.3.0")
"""The steps that a SUCCEEDED leaves out or a HEARTBEAT gives up, and in a status record those of them that are undone.

In a HEARTBEAT it tells later scopes that the agent gave these steps up. In a status record it lists the abandoned steps
that are marked for compensation.
"""

KEPT = declare("kept", "WorkflowEvent", LIST, "0.3.0")
"""On a HEARTBEAT, the steps of which the agent has learnt, and on which it relies."""

RESOLVE = declare("resolve", "WorkflowEvent", LIST, "0.3.0")
"""On a HEARTBEAT, the steps whose outcomes the agent awaits, or nothing to ask only for a status record."""

AT_ONCE = declare("resolve_at_once", "WorkflowEvent WorkflowEcho", LIST, "0.4.0")
"""Beside `resolve`, it asks for a probe before the visibility delay, and a status record lists the steps that await
that probe.

Only "present" counts so early.
"""

CALLS_PRESENT = declare("calls_present", "WorkflowEcho", LIST, "0.3.0")
"""The steps in `resolve` that have taken effect."""

CALLS_ABSENT = declare("calls_absent", "WorkflowEcho", LIST, "0.3.0")
"""The steps in `resolve` that have had no effect."""

CALLS_PENDING = declare("calls_pending", "WorkflowEcho", LIST, "0.3.0")
"""The steps in `resolve` that are still running or being probed."""

REPLAYED = declare("replayed", "WorkflowEvent", LIST, "1.0.0")
"""On SUCCEEDED, the latest steps of other agents that this one has repeated without an event of its own.

With it, the success leaves out the other calls that an agent has begun after it was replaced.
"""
