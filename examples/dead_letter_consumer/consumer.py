"""Prints a lane's open incidents, with or without a dead letter, as JSON Lines. It does not import amends.

Usage: python consumer.py BOOTSTRAP_SERVERS LANE [TOPIC_PREFIX]

Incidents that have no lane, such as those of a whole workflow, are printed for every lane.

It needs confluent-kafka and fastavro, and DeadLetter.avsc and Incident.avsc in the working directory.
"""

import io
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, TopicPartition
from fastavro import parse_schema, schemaless_reader
from fastavro.schema import fingerprint, to_parsing_canonical_form


class Schema:
    """Decodes the records that were written with one Avro schema."""

    def __init__(self, path: str) -> None:
        schema = json.loads(Path(path).read_text("utf-8"))
        self.parsed = parse_schema(schema)
        self.fingerprint = fingerprint(to_parsing_canonical_form(schema), "CRC-64-AVRO")

    def decode(self, message: Message) -> Any:
        value = message.value() or b""
        if value[:2] == b"\xc3\x01":  # single-object encoding
            written_with, body = value[2:10].hex(), value[10:]
        else:  # a schema registry's framing
            written_with, body = header(message, "amends-schema"), value[5:]
        if written_with != self.fingerprint:
            raise ValueError(f"{message.topic()} has a record of another schema: export the schemas again")
        return schemaless_reader(io.BytesIO(body), self.parsed, None)


def header(message: Message, name: str) -> str:
    """Return the last header of that name, or "" if there is none."""
    value = dict(message.headers() or []).get(name)
    return value.decode(errors="replace") if isinstance(value, bytes) else ""


def read_all(servers: str, topic: str) -> Iterator[Message]:
    """Yield a topic's records from the beginning to its current end."""
    options = {"enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": "read_committed"}
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "dead-letter-report", **options})
    try:
        found = consumer.list_topics(topic, timeout=30).topics[topic]
        if found.error:
            raise KafkaException(found.error)
        unread = set(found.partitions)
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unread])
        while unread:
            message = consumer.poll(30)
            if message is None:
                raise TimeoutError(f"{topic} could not be read to its end")
            error = message.error()
            if error is None:
                yield message
            elif error.code() == KafkaError._PARTITION_EOF:
                unread -= {message.partition()}
            else:
                raise KafkaException(error)
    finally:
        consumer.close()


def unsettled(servers: str, lane: str, prefix: str = "amends") -> list[dict[str, Any]]:
    """Return each open incident, with the details of its newest dead letter if it has one."""
    letter_schema, incident_schema = Schema("DeadLetter.avsc"), Schema("Incident.avsc")
    letters: dict[str, Any] = {}
    for message in read_all(servers, f"dlq.{prefix}.undo.{lane}"):
        if header(message, "amends-kind") == "unreadable-command":
            continue  # the value is whatever the compensator could not read
        letter = letter_schema.decode(message)
        letter["id"] = f"{lane}:{message.partition()}:{message.offset()}"
        if letter["folded_to"] >= letters.get(letter["incident_id"], letter)["folded_to"]:
            letters[letter["incident_id"]] = letter

    incidents: dict[str, Any] = {}
    for message in read_all(servers, f"{prefix}.incidents"):
        if message.value():
            incident = incident_schema.decode(message)
            known = incidents.get(incident["incident_id"], incident)
            if (incident["folded_to"], incident["version"]) >= (known["folded_to"], known["version"]):
                incidents[incident["incident_id"]] = incident

    waiting = {
        name: describe_incident(incident)
        for name, incident in incidents.items()
        if incident["state"] == "OPEN" and incident["lane"] in (lane, "")
    }
    for name, letter in letters.items():
        if not is_settled(letter, incidents.get(name)):  # a letter can arrive before its incident
            waiting[name] = waiting.get(name, {}) | describe_letter(letter)
    return list(waiting.values())


def describe_incident(incident: dict[str, Any]) -> dict[str, Any]:
    return {
        **pick(incident, "incident_id", "workflow_id", "tool_name", "lane", "agent_id"),
        **pick(incident["attributes"], "tenant", "amount", "currency"),
        "incident_kind": incident["kind"],
        "reason": incident["summary"],
        "dead_letter_id": None,
    }


def describe_letter(letter: dict[str, Any]) -> dict[str, Any]:
    return {
        **pick(letter, "incident_id", "workflow_id", "tool_name", "lane", "reason", "last_error"),
        **pick(letter["attributes"], "incident_kind", "agent_id", "tenant", "amount", "currency"),
        "arguments": json.loads(letter["arguments"]),
        "dead_letter_id": letter["id"],
    }


def pick(values: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: values[name] for name in names if name in values}


def is_settled(letter: dict[str, Any], incident: dict[str, Any] | None) -> bool:
    """Return whether the letter's incident was closed after the letter was written."""
    return incident is not None and incident["state"] == "CLOSED" and incident["folded_to"] >= letter["folded_to"]


if __name__ == "__main__":
    for each in unsettled(*sys.argv[1:]):
        print(json.dumps(each))
