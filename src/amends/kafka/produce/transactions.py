"""Transactional checkpoints: state and offsets are committed atomically, and a replaced owner is fenced."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import TopicPartition as ClientPartition

from amends.kafka.access.acl_check import ACL_ERRORS, missing_acl_error
from amends.kafka.client.fork_safety import Producer
from amends.kafka.client.options import logger, transaction_options
from amends.kafka.errors import AccessRefused, CheckpointAborted, CheckpointFenced
from amends.kafka.records import TopicPartition, Writable
from amends.kafka.settings import KafkaSettings

RETRY_PAUSE_MS = 20
LINGER_MS = 100
"""Lets a checkpoint's records share produce requests. The commit sends them without waiting for this delay."""
CALL_MS = 1_000
"""The timeout of one call to initialise, commit or abort. A repeated call resumes the operation, and only a new call
sees a fatal error."""

_FENCED = frozenset({
    KafkaError._FENCED, KafkaError._FATAL, KafkaError.PRODUCER_FENCED, KafkaError.INVALID_PRODUCER_EPOCH,
    KafkaError.FENCED_INSTANCE_ID, KafkaError.UNKNOWN_MEMBER_ID, KafkaError.ILLEGAL_GENERATION,
    KafkaError.TRANSACTION_COORDINATOR_FENCED, KafkaError.STALE_MEMBER_EPOCH, KafkaError.FENCED_MEMBER_EPOCH,
})  # fmt: skip
"""Errors that mean that another producer owns the transactional id, or that the group has dropped this member."""


class Checkpointer:
    """Commits records and consumer offsets in one Kafka transaction. Not thread-safe. Close it when done.

    Args:
        transactional_id: An id shared by all successive owners of one resource, such as a ledger partition. Only one
            owner can use it at a time.
        timeout_ms: How long a transaction may stay open before the broker aborts it, and how long a call keeps retrying
            while the broker is unavailable.
    """

    def __init__(self, settings: KafkaSettings, transactional_id: str, *, timeout_ms: int = 10_000) -> None:
        self.transactional_id = transactional_id
        self._timeout_ms = timeout_ms
        self._fenced = False
        options = transaction_options(settings, transactional_id=transactional_id, timeout_ms=timeout_ms)
        self._producer: Producer | None = Producer(
            {**options, "linger.ms": min(LINGER_MS, timeout_ms // 2)}, logger=logger
        )

    def initialise(self) -> None:
        """Fence the previous owner and end its open transaction. Call this once, before reading offsets or state.

        Raises:
            CheckpointFenced: Another owner has initialised in the meantime, or the broker cannot be used for
                transactions.
            AccessRefused: This client may not use the transactional id.
            CheckpointAborted: The broker did not respond in time. The call may be retried.
        """
        producer = self._open_producer()
        try:
            self._retry(lambda: producer.init_transactions(CALL_MS / 1000))
        except KafkaException as error:
            raise self._classify(error) from error

    def commit(
        self,
        records: Iterable[Writable],
        offsets: Mapping[TopicPartition, int],
        group_metadata: object,
    ) -> None:
        """Atomically write `records` and commit the group's `offsets` (the next to read). Blocks until done.

        Raises:
            CheckpointAborted: Nothing is visible. The same checkpoint may be committed again.
            CheckpointFenced: Another owner has taken over, the transaction has timed out, or the outcome of the commit
                is unknown. Stop and write nothing more. The next owner learns the outcome from the topic.
            AccessRefused: An ACL is missing. Nothing is visible, and no further commit is possible.
        """
        producer = self._open_producer()
        expires_at = time.monotonic() + self._timeout_ms / 1000
        ending = False
        try:
            producer.begin_transaction()
            for record in records:
                self._produce(producer, record)
            if offsets:
                positions = [ClientPartition(p.topic, p.partition, offset) for p, offset in offsets.items()]
                self._send_offsets(producer, positions, group_metadata)
            ending = True
            self._retry(lambda: producer.commit_transaction(CALL_MS / 1000))
        except KafkaException as error:
            fault = self._classify(error, ending=ending)
            if isinstance(fault, CheckpointAborted):
                if time.monotonic() >= expires_at:
                    self._fenced = True  # this producer may have lost its brokers, and only a new one looks for others
                    raise CheckpointFenced(f"{fault}; the transaction has timed out") from error
                self._abort(producer)
            raise fault from error

    def close(self) -> None:
        """Close the producer, aborting any open transaction. Safe to call twice."""
        producer, self._producer = self._producer, None
        # A fenced or failed producer has nothing to abort, and closing it would only report errors.
        if producer is not None and not self._fenced:
            with contextlib.suppress(KafkaException):
                producer.close()

    def __enter__(self) -> Checkpointer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open_producer(self) -> Producer:
        if self._producer is None:
            raise CheckpointFenced(f"{self.transactional_id}: the checkpointer is closed")
        if self._fenced:
            raise CheckpointFenced(f"{self.transactional_id}: the checkpointer has already been fenced")
        return self._producer

    def _produce(self, producer: Producer, record: Writable) -> None:
        give_up_at = time.monotonic() + self._timeout_ms / 1000
        partition = record.partition
        while True:
            try:
                producer.produce(
                    record.topic,
                    record.value,
                    record.key,
                    -1 if partition is None else partition,
                    headers=list(record.headers) or None,
                )
                return
            except BufferError:
                if time.monotonic() > give_up_at:
                    raise KafkaException(KafkaError(KafkaError._QUEUE_FULL, txn_requires_abort=True)) from None
                producer.poll(0.01)

    def _send_offsets(self, producer: Producer, positions: list[ClientPartition], group_metadata: object) -> None:
        """Use a thread, because the call can hang once its coordinator has left (confluentinc/librdkafka#5511)."""
        sent: Future[None] = Future()
        timeout_s = self._timeout_ms / 1000  # a repeated call starts over, so a slow broker needs a long timeout

        def send() -> None:
            try:
                self._retry(lambda: producer.send_offsets_to_transaction(positions, group_metadata, timeout_s))
                sent.set_result(None)
            except Exception as error:
                sent.set_exception(error)

        threading.Thread(target=send, name="amends-offsets", daemon=True).start()
        try:
            sent.result(timeout_s + 2 * CALL_MS / 1000)
        except TimeoutError:
            self._fenced = True  # so this transaction is never committed
            raise CheckpointFenced(f"{self.transactional_id}: send_offsets_to_transaction never returned") from None

    def _retry[Result](self, call: Callable[[], Result]) -> Result:
        """Repeat a call until the timeout while its error is retriable."""
        give_up_at = time.monotonic() + self._timeout_ms / 1000
        logged = False
        while True:
            try:
                return call()
            except KafkaException as error:
                cause: KafkaError = error.args[0]
                if not _may_be_repeated(cause) or time.monotonic() > give_up_at:
                    raise
                if not logged:
                    logger.info("checkpointer %s: %s; trying again", self.transactional_id, cause.str())
                logged = True
                time.sleep(RETRY_PAUSE_MS / 1000)

    def _abort(self, producer: Producer) -> None:
        try:
            self._retry(lambda: producer.abort_transaction(CALL_MS / 1000))
        except KafkaException as error:
            # The abort is unconfirmed. The broker will abort the transaction, but this producer cannot continue.
            self._fenced = True
            raise CheckpointFenced(f"{self.transactional_id}: the abort failed: {error.args[0].str()}") from error

    def _classify(
        self, error: KafkaException, *, ending: bool = False
    ) -> CheckpointAborted | CheckpointFenced | AccessRefused:
        cause: KafkaError = error.args[0]
        if cause.code() in ACL_ERRORS:
            self._fenced = True  # The broker ends the transaction, and nothing was committed.
            return missing_acl_error(self.transactional_id, cause)
        message = f"{self.transactional_id}: {cause.str()} ({cause.name()})"
        if not (cause.fatal() or cause.code() in _FENCED):
            if cause.txn_requires_abort() or (not ending and (cause.retriable() or cause.code() == KafkaError._STATE)):
                return CheckpointAborted(message)
            if ending:
                message += "; the outcome of the commit is unknown"
        self._fenced = True
        if cause.code() in _FENCED:
            message += "; another processor has taken over, or the transaction timed out while the broker was slow"
        return CheckpointFenced(message)


def _may_be_repeated(cause: KafkaError) -> bool:
    if cause.fatal() or cause.txn_requires_abort() or cause.code() == KafkaError._CONFLICT:
        return False
    # If a broker dies during send_offsets_to_transaction, the error is _TRANSPORT, which is flagged as neither
    # retriable nor abortable.
    return cause.retriable() or cause.code() in (KafkaError._TRANSPORT, KafkaError._TIMED_OUT)
