"""An application's undo of finished work."""

from amends.schemas.attributes.declaration import (
    FLAG,
    JSON,
    LIST,
    NUMBER,
    TEXT,
    Json,
    declare,
)

UNDO_FOR = declare("undo_for_ms", "WorkflowEvent", NUMBER, "0.8.0")
"""On STARTED, how long after its end the application may take the work back."""

RESEND_UNDO_FOR = declare("undo_for_ms", "ResendCommand", NUMBER, "0.9.0")
"""That time, for a job that the finishing of a cut-off call queues."""

MESSAGE = declare("message_name", "WorkflowEvent", TEXT, "0.8.0")
"""On STARTED, a digest of the id of the message that the turn answers."""

CONTINUES = declare("continues", "WorkflowEvent", LIST, "0.8.0")
"""On STARTED or a later HEARTBEAT, the digests of the interrupted turns whose work this one has gone on with."""

OBJECTION = declare("objection", "WorkflowEvent WorkflowEcho", TEXT, "0.8.0")
"""Why the work was rejected, in words for the next model."""

UNDO_REQUEST = declare("undo_request", "WorkflowEvent", TEXT, "0.8.0")
"""The HEARTBEAT is an application's `question`, `intent`, `withdrawal` or `confirmation`, which alone undoes work."""

CHECKS = declare("checks", "WorkflowEvent", JSON, "0.8.0")
"""On an intent, what each step's dry check is told, by step id.

Its codec is `CHECKS_JSON`, and that of each value is `DryCheck`.
"""

INTENT_OFFSET = declare("intent_offset", "WorkflowEvent ProbeCommand Resolution", NUMBER, "0.8.0")
"""The offset of the intent to which a confirmation, a dry check or its answer belongs."""

AGAIN = declare("again", "WorkflowEvent", FLAG, "0.8.0")
"""On a confirmation, the job or the message may run again."""

EDITED = declare("edited", "WorkflowEvent", FLAG, "0.8.0")
"""On a confirmation, the later turns have been undone too, so a repeat must leave those that follow."""

OLDER_TASKS = declare("older_tasks", "WorkflowEvent", JSON, "1.0.0")
"""On a confirmation, the request's older tasks, newest first. Its codec is `rules.undo_requests.OLDER_TASKS_JSON`."""

NEWER_TASK = declare("newer_task", "WorkflowEvent", TEXT, "1.0.0")
"""A processor has written the HEARTBEAT for an accepted undo, and this task is undone just before the receiver."""

NEWER_PROGRESS = declare("newer_progress", "WorkflowEvent", NUMBER, "1.0.0")
"""How far that task is: 0 is being undone, 1 has needed an operator, 2 is undone, and 3 has left a call in effect."""

WITHHELD_FOR = declare("withheld_for", "WorkflowEvent", TEXT, "1.0.0")
"""On a parent's rollback request, why later work may rely on the child's calls, so that an operator must decide."""

DRY_ROLE = declare("dry_role", "ProbeCommand", TEXT, "0.8.0")
"""The command is a dry check by the handler that has this role."""

DRY_AFTER = declare("dry_after", "ProbeCommand", TEXT, "0.8.0")
"""The dry check's value in `checks`."""

FINDING = declare("finding", "Resolution", TEXT, "0.8.0")
"""The event answers a dry check with `clear`, `changed`, `final` or `unchecked`, and says nothing about the call."""

CULPRIT = declare("culprit", "Resolution", TEXT, "0.9.0")
"""In the answer about several transactions, the tag of the one that is in the way."""

OFFER = declare("undo_offer", "WorkflowEcho", JSON, "0.8.0")
"""What the application can take back: a list that begins with the deadline and the calls, each as `[step digest, state,
...]`.

Its codec is `rules.undo_requests.Offer`, with `read_offer` and `encode_offer`.
"""

UNDONE_BY = declare("undone_by", "WorkflowEcho WorkflowEvent", TEXT, "0.8.0")
"""The rollback is the application's undo, and this says who has asked for it, as `application` or `application:NAME`.
"""

NOT_FOUND = declare("not_found", "WorkflowEcho", LIST, "0.9.0")
"""The digests of the steps whose undos have found nothing to undo."""

RECREATED = declare("recreated", "WorkflowEcho", LIST, "1.0.0")
"""The digests of the steps whose undos have re-created a record under a new id."""

PARTLY_UNDONE = declare("partly_undone", "WorkflowEcho", LIST, "1.0.0")
"""The digests of the steps whose undos may leave a part of the amount, because an operator has edited them."""

CHECKS_JSON = Json(dict[str, str])
