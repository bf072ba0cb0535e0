"""Lists the writes to AWS that a process makes for itself, between its jobs or in background threads.

Outside a workflow they pass, with every client, where any other intercepted write raises `OutsideWorkflow`. Inside a
workflow they are writes like any other.
"""

from __future__ import annotations

from amends.tools.calling.blocks import find_owner

# Each table has the service's name in a signature, and its operations. A plain HTTP request may have only a path.
_QUEUES = {
    "sqs": {
        *("ReceiveMessage", "DeleteMessage", "DeleteMessageBatch"),
        *("ChangeMessageVisibility", "ChangeMessageVisibilityBatch"),
        *("SendMessage", "SendMessageBatch", "CreateQueue"),  # a worker queues a failed job's retry after its workflow
    },
    "states": {"GetActivityTask", "SendTaskHeartbeat", "SendTaskSuccess", "SendTaskFailure"},
    "swf": {
        *("PollForActivityTask", "RecordActivityTaskHeartbeat"),
        *("RespondActivityTaskCompleted", "RespondActivityTaskFailed", "RespondActivityTaskCanceled"),
    },
}
_TELEMETRY = {
    "logs": {"CreateLogGroup", "CreateLogStream", "PutLogEvents", "PutRetentionPolicy", "/v1/logs"},
    "monitoring": {"PutMetricData"},
    "xray": {"PutTraceSegments", "PutTelemetryRecords", "/TraceSegments", "/TelemetryRecords", "/v1/traces"},
}
_LOGINS = {
    "cognito-idp": {"InitiateAuth", "RespondToAuthChallenge", "AdminInitiateAuth", "AdminRespondToAuthChallenge"},
}
_OPERATIONS = _QUEUES | _TELEMETRY | _LOGINS


def is_housekeeping(service: str, operation: str) -> bool:
    """Return whether an operation is listed, and the caller is outside any workflow."""
    return operation in _OPERATIONS.get(service, ()) and find_owner() is None
