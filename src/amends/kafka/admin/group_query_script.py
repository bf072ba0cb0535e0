"""The subprocess of `group_query.py`: reads one JSON request from stdin and prints the response to stdout.

It imports nothing from amends, so it starts in a tenth of a second.
"""

from __future__ import annotations

import json
import os
import sys
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient


def answer(admin: AdminClient, question: str, group: str, deadline_s: float) -> dict[str, Any]:
    """Delete or describe a group, as `question` specifies. Raises KafkaException or TimeoutError."""
    if question == "delete":
        admin.delete_consumer_groups([group], request_timeout=deadline_s)[group].result(deadline_s)
        return {}
    rights = question == "rights"
    asked = admin.describe_consumer_groups([group], request_timeout=deadline_s, include_authorized_operations=rights)
    found = asked[group].result(deadline_s)
    if rights:
        return {"operations": [operation.name for operation in found.authorized_operations or ()]}
    return {
        "members": len(found.members),
        "assignor": found.partition_assignor if found.members else "",
        "named": {member.group_instance_id: member.member_id for member in found.members if member.group_instance_id},
        "topics": [partition.topic for member in found.members for partition in member.assignment.topic_partitions],
    }


def main() -> None:
    options, question, group, deadline_s = json.load(sys.stdin)
    if token := options.get("oauth_cb"):
        options["oauth_cb"] = lambda _config: tuple(token)
    response: dict[str, Any]
    try:
        admin = AdminClient(options)
        response = {"answer": answer(admin, question, group, deadline_s)}
    except KafkaException as error:
        cause = error.args[0]
        response = {"code": cause.code(), "words": cause.str(), "retriable": cause.retriable()}
    except TimeoutError:
        response = {}
    print(json.dumps(response), flush=True)
    os._exit(0)  # Destroying the client would block on unreachable brokers.


if __name__ == "__main__":
    main()
