"""Compare the signing configuration with the cluster, and find the ledger's current position."""

from __future__ import annotations

from dataclasses import dataclass

from amends.common.errors import SettingsWrong
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.consume.base import REQUEST_MS, request_with_retries
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import Keyring, load_keyring
from amends.kafka.signing.settings import TRUST_FILE
from amends.schemas.signing.trust import Position, Trust


@dataclass(frozen=True, slots=True)
class SigningStatus:
    """Whether this process requires signed decisions, in one line, and what is inconsistent."""

    enabled: bool
    summary: str
    problems: tuple[str, ...] = ()
    trust: Trust | None = None


def check_signing(kafka: KafkaSettings) -> SigningStatus:
    """Check this process's signing settings against the cluster. Raises KafkaFault if the ledger cannot be read."""
    try:
        keyring = load_keyring(kafka)
    except SettingsWrong as wrong:
        return SigningStatus(True, "signing is configured, but unusable", (str(wrong),))
    if keyring is None:
        summary = (
            "signing is off: any process that can write to the ledger, including an agent, can approve calls and "
            "resolve incidents under any name. `amends keys init` turns it on; see `amends docs operations/security`"
        )
        return SigningStatus(False, summary)
    return check_keyring(kafka, keyring)


def check_keyring(kafka: KafkaSettings, keyring: Keyring) -> SigningStatus:
    """Like `check_signing`, for a keyring that is already loaded."""
    trust = keyring.trust()
    problems = [why_other_cluster(kafka, trust)]
    ends = current_position(kafka).offsets
    recorded = (key.valid_until or key.valid_from for key in trust.keys)
    if any(now < then for position in recorded for now, then in zip(ends, position.offsets, strict=False)):
        problems.append(
            "the ledger is shorter than the trust file records, so it was recreated. All of its decisions need a "
            "signature. Create a new trust file for it with `amends keys init`"
        )
    if not trust.active_keys:
        problems.append("all keys are revoked, so no operator can decide. Create one with `amends keys add`")
    if keyring.can_sign:
        try:
            keyring.require_signer()
        except SettingsWrong as wrong:
            problems.append(str(wrong))
    summary = f"signing is on for installation {trust.installation}, with {len(trust.active_keys)} valid key(s)"
    return SigningStatus(True, summary, tuple(filter(None, problems)), trust)


def require_same_cluster(kafka: KafkaSettings) -> None:
    """Raise SettingsWrong if signing is configured with the trust file of another cluster."""
    keyring = load_keyring(kafka)
    if keyring is not None and (why := why_other_cluster(kafka, keyring.trust())):
        raise SettingsWrong(why)


def why_other_cluster(kafka: KafkaSettings, trust: Trust) -> str:
    """Return an error message if the trust belongs to another cluster, and "" otherwise."""
    found = cluster_id(kafka)
    if found == trust.cluster_id:
        return ""
    return (
        f"{TRUST_FILE}: the file belongs to the Kafka cluster {trust.cluster_id!r}, but {kafka.bootstrap_servers} is "
        f"{found!r}. Use this installation's trust file, or create one with `amends keys init`"
    )


def cluster_id(kafka: KafkaSettings) -> str:
    """Return the cluster's id."""
    admin = ConnectionCheck(kafka).admin
    return (
        request_with_retries(lambda left_s: admin.list_topics(timeout=left_s), "the cluster", REQUEST_MS).cluster_id
        or ""
    )


def current_position(kafka: KafkaSettings) -> Position:
    """Return the position after every record that is in the ledger now. Raises KafkaFault."""
    topic = kafka.topics.ledger
    with PartitionReader(kafka) as reader:
        partitions = [TopicPartition(topic, partition) for partition in range(reader.partitions_of(topic))]
        ends = reader.ends(topic, [tp.partition for tp in partitions])
        filled = {tp: ends[tp] for tp in partitions if reader.watermarks(tp)[0] < ends[tp]}
        last = reader.read({tp: end - 1 for tp, end in filled.items()}, filled)
        at_ms = max((record.appended_at_ms for batch in last for record in batch), default=0)
    return Position(tuple(ends[tp] for tp in partitions), at_ms)
