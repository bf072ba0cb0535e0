"""One librdkafka producer and its polling thread, which decides whether a failed record may have been written.

librdkafka reports "timed out" both for a record that was never sent and for one whose response was lost. It reports
"purged in queue" also for a record that is waiting to be re-sent. The flag that distinguishes these cases is not in the
Python API.

However, the client's statistics count the Produce requests sent to each broker. If the counts are the same in a report
from before the record was queued and in one from after it failed, no request was sent in between, and the result is
`NotWritten`. Every other doubtful case is `MaybeWritten`.
"""

from __future__ import annotations

import contextlib
import json
import os
import threading
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from confluent_kafka import KafkaError, KafkaException, Message

from amends.kafka.client.auth_failures import AUTH_ERRORS, auth_failure_tracker, is_rejection
from amends.kafka.client.connection_watch import ConnectionWatch
from amends.kafka.client.fork_safety import Producer
from amends.kafka.client.green_threads import cooperative
from amends.kafka.client.options import logger, producer_options
from amends.kafka.errors import MaybeWritten, NotWritten, WriteError
from amends.kafka.records import Ack, Headers
from amends.kafka.settings import KafkaSettings

POLL_MS = 100
REPORT_EVERY_MS = 250
REPORT_WAIT_MS = 2 * REPORT_EVERY_MS
PRODUCER_ID_RETRY_MS = 500
"""The fixed interval at which librdkafka tries again to get a producer id."""
PROMPT_EVERY_MS = 5

PERMANENT_ERRORS = frozenset({
    KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.RECORD_LIST_TOO_LARGE, KafkaError.INVALID_MSG_SIZE,
    KafkaError.INVALID_RECORD,
    KafkaError.TOPIC_EXCEPTION, KafkaError.INVALID_TIMESTAMP, KafkaError.UNSUPPORTED_COMPRESSION_TYPE,
    KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION,
})  # fmt: skip
"""Errors that prove that no attempt was accepted: the record itself is invalid, or its topic does not exist."""

LOCAL = frozenset({
    KafkaError._MSG_TIMED_OUT, KafkaError._TIMED_OUT_QUEUE, KafkaError._TIMED_OUT, KafkaError._PURGE_QUEUE,
    KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN, KafkaError._RESOLVE, KafkaError._AUTHENTICATION,
    KafkaError._SSL,
    KafkaError._DESTROY, KafkaError._FATAL, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.TOPIC_AUTHORIZATION_FAILED,
})  # fmt: skip
"""Errors that arise in the client or from metadata. The request counts may show whether the record was sent."""

REPLACED = frozenset({
    KafkaError.INVALID_PRODUCER_EPOCH, KafkaError.PRODUCER_FENCED, KafkaError.UNKNOWN_PRODUCER_ID,
    KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER,
    KafkaError.INVALID_PRODUCER_ID_MAPPING, KafkaError._FENCED, KafkaError._FATAL,
})  # fmt: skip
"""Errors after which the producer id is no longer valid, so the next record needs a new client."""

ENDED = "ENDED"
"""The error `code` for a record offered to a client that is closing. The publisher offers it to a new client."""

Requests = Mapping[str, int]
"""The number of Produce requests sent so far, by broker."""


class DeliveryWaiter:
    """The base class of objects that receive the result of one write."""

    __slots__ = ()

    def deliver(self, result: Ack | WriteError) -> None:
        """Deliver the result. Called once, in the publisher's thread."""
        raise NotImplementedError

    loop: Any = None
    """The waiter's event loop, if it has one. Results for one loop are delivered together by `deliver_batch`."""

    def deliver_batch(self, answers: Sequence[tuple[DeliveryWaiter, Ack | Exception]]) -> None:
        raise NotImplementedError


Pending = tuple[DeliveryWaiter, Ack | WriteError]


class _Undecided(NamedTuple):
    """A failed record that waits for a statistics report to show whether it was sent."""

    waiter: DeliveryWaiter
    requests_before: Requests
    error: KafkaError
    description: str
    failed_at: float


class OffsetValidator:
    """Turns delivery reports into acknowledgements, and detects bogus offsets. Pass it one client's reports in order.

    If the broker recognises a duplicate batch but no longer knows the original's position, it returns offset -1 for the
    whole batch. librdkafka counts up from there, so it reports the second record at 0 and the third at 1 (librdkafka
    2.16, `rd_kafka_msgq_set_metadata`). These can be told from real offsets: after n records without an offset on a
    partition, a real offset is at least n, whereas the counted one is n - 1.
    """

    __slots__ = ("_counted",)

    def __init__(self) -> None:
        self._counted: dict[tuple[str | None, int | None], int] = {}

    def answer(self, message: Message) -> Ack | WriteError:
        partition = message.partition()
        offset = message.offset()
        if partition is not None and offset is not None and offset >= 0 and not self._counted:  # the common case
            return Ack(partition, offset, message.timestamp()[1])
        tp = (message.topic(), partition)
        if partition is None or offset is None or offset < 0 or offset == self._counted.get(tp):
            self._counted[tp] = (-1 if offset is None else offset) + 1
            return MaybeWritten(f"{message.topic()}: written, but the broker returned no offset", code="NO_OFFSET")
        self._counted.pop(tp, None)
        return Ack(partition, offset, message.timestamp()[1])


class ProducerClient:
    """A librdkafka producer and the thread that polls it. `broken` is set once the producer has to be replaced.

    Args:
        gather_ms: How long to let delivery reports accumulate after handling some, because each wake-up of the thread
            competes for the GIL. A flush skips this delay.
    """

    def __init__(self, settings: KafkaSettings, *, deadline_ms: int, queue_max: int, gather_ms: int = 0) -> None:
        self.pid = os.getpid()
        self.broken = False
        self.is_cut_off = False
        """A record has failed while no broker was connected, and none has been connected since."""
        self.interruptions = 0
        """Grows when a connection fails or is closed, after the first record has had a result."""
        self._disconnects: Mapping[str, int] = {}
        self._done: list[Pending] = []
        self._watch = ConnectionWatch()
        self._offsets = OffsetValidator()
        self._requests: Requests = {}
        self._undecided: list[_Undecided] = []
        self._lock = threading.Lock()
        self._answered = threading.Condition(self._lock)
        self._open = 0
        self._gather_s = gather_ms / 1000
        self._hurry = threading.Event()
        self._ending = False
        self._stop = False
        self._auth_error = ""
        self._prompter: threading.Thread | None = None
        self._has_result = threading.Event()
        # A failure is classified by the next statistics report, so reserve part of the deadline for it.
        wait_ms = min(REPORT_WAIT_MS, deadline_ms // 4)
        options = producer_options(settings, deadline_ms=deadline_ms - wait_ms, queue_max=queue_max)
        options |= {
            "statistics.interval.ms": min(REPORT_EVERY_MS, max(10, wait_ms // 2)),
            "stats_cb": self._on_statistics,
            "error_cb": self._error,
        }
        self._report_wait_s = wait_ms / 1000
        self._deadline_ms = deadline_ms
        self._producer = cooperative(Producer(options, logger=logger))
        self._thread = threading.Thread(target=self._run, name="amends-publisher", daemon=True)
        self._thread.start()

    def offer(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        partition: int | None,
        answer: DeliveryWaiter,
    ) -> NotWritten | None:
        """Queue a record. Return the error if that fails; otherwise return None, and `answer` gets the result."""
        with self._lock:
            if self._ending:
                return NotWritten("this client is closing", code=ENDED)
            self._open += 1
            if self._prompter is None:
                prompter = threading.Thread(target=self._prompt, args=(topic,), name="amends-prompt", daemon=True)
                with contextlib.suppress(RuntimeError):  # at exit or at the thread limit; the write only takes longer
                    prompter.start()
                    self._prompter = prompter
        try:
            self._producer.produce(
                topic,
                value,
                key,
                -1 if partition is None else partition,
                partial(self._on_delivery, answer, self._requests),
                headers=headers if type(headers) is list else list(headers),
            )
        except BufferError:
            refused = NotWritten("the queue of unacknowledged records is full", code="_QUEUE_FULL")
        except KafkaException as error:
            cause: KafkaError = error.args[0]
            self.broken = self.broken or cause.code() == KafkaError._FATAL
            refused = NotWritten(f"{topic}: {cause.str()}", code=cause.name())
        else:
            return None
        self._mark_finished(1)
        return refused

    def flush(self, deadline_ms: int) -> int:
        """Wait until every record has a result or the deadline passes. Return the number still pending."""
        self._hurry.set()
        try:
            with self._answered:
                self._answered.wait_for(lambda: self._open == 0, deadline_ms / 1000)
                return self._open
        finally:
            self._hurry.clear()

    def retire(self) -> None:
        """Close the client in the background, after its pending records have received their results."""
        threading.Thread(
            target=self.close, args=(self._deadline_ms,), name="amends-publisher-retire", daemon=True
        ).start()

    def close(self, deadline_ms: int) -> None:
        """Flush, fail the remaining records, and stop both the polling thread and librdkafka's threads.

        The producer is closed explicitly. Its callbacks form a reference cycle with this object, so its threads and
        connections would otherwise live until the next garbage collection.
        """
        with self._answered:
            self._ending = True
        if self.flush(deadline_ms):
            with contextlib.suppress(KafkaException):
                self._producer.purge()
            self.flush(POLL_MS + int(self._report_wait_s * 1000) + POLL_MS)
        self._stop = True
        self._hurry.set()
        self._thread.join()
        if self._prompter is not None:
            self._prompter.join()
        self._producer.close()

    def _prompt(self, topic: str) -> None:
        """Request metadata until the first record has a result, so that it does not wait for `PRODUCER_ID_RETRY_MS`.

        librdkafka asks for a producer id after each metadata response, if a broker is connected. The first response
        makes it drop the bootstrap connection, so that attempt fails, and it sends no second request by itself.
        """
        give_up_at = time.monotonic() + PRODUCER_ID_RETRY_MS / 1000
        with contextlib.suppress(KafkaException):  # the record reports any real failure
            while not self._stop and (left_s := give_up_at - time.monotonic()) > 0:
                self._producer.list_topics(topic, timeout=left_s)
                if self._has_result.wait(PROMPT_EVERY_MS / 1000):
                    return

    def _on_delivery(
        self, waiter: DeliveryWaiter, before: Requests, error: KafkaError | None, message: Message
    ) -> None:
        if error is None:
            self._done.append((waiter, self._offsets.answer(message)))
        else:
            self._on_failure(waiter, before, error, message)

    def _on_failure(self, waiter: DeliveryWaiter, before: Requests, error: KafkaError, message: Message) -> None:
        """Classify a failed delivery, or hold it until a statistics report shows whether it was sent."""
        code = error.code()
        # If the brokers reject the client, the record's own error does not say so. Add the authentication error.
        why = f"; {self._auth_error}" if self._auth_error and code in LOCAL else ""
        description = f"{message.topic()}: {error.str()}{why}"
        if code in AUTH_ERRORS:
            auth_failure_tracker.observe(error)
        self.broken = self.broken or error.fatal() or code in REPLACED
        if code in PERMANENT_ERRORS:
            self._done.append((waiter, NotWritten(description, code=error.name())))
        elif code in LOCAL and not self._stop:
            self._undecided.append(_Undecided(waiter, before, error, description, time.monotonic()))
        else:
            self._done.append((waiter, MaybeWritten(description, code=error.name())))

    def _run(self) -> None:
        producer = self._producer
        while not self._stop:
            try:
                producer.poll(POLL_MS / 1000 if not self._undecided else 0.01)
            except KafkaException as error:
                # poll() raises the client's fatal errors. Later polls still deliver the results of its records.
                self.broken = True
                logger.error("the publisher's Kafka client failed and will be replaced: %s", error.args[0].str())
            if self._undecided:
                self._give_up_on_reports(time.monotonic() - self._report_wait_s)
            if self._done:
                if not self._has_result.is_set():
                    self._has_result.set()
                self._deliver_results()
                if self._gather_s:
                    self._hurry.wait(self._gather_s)
        self._give_up_on_reports(time.monotonic())
        self._deliver_results()

    def _deliver_results(self) -> None:
        done, self._done = self._done, []
        by_loop: dict[Any, list[Pending]] = {}
        for pending in done:
            answer = pending[0]
            if answer.loop is None:
                answer.deliver(pending[1])
            else:
                by_loop.setdefault(answer.loop, []).append(pending)
        for answers in by_loop.values():
            answers[0][0].deliver_batch(answers)
        self._mark_finished(len(done))

    def _mark_finished(self, count: int) -> None:
        with self._lock:
            self._open -= count
            if self._open == 0:
                self._answered.notify_all()

    def _on_statistics(self, report: str) -> None:
        statistics = json.loads(report)
        requests = {name: broker["req"].get("Produce", 0) for name, broker in statistics["brokers"].items()}
        disconnects = {name: broker.get("disconnects", 0) for name, broker in statistics["brokers"].items()}
        if any(count > self._disconnects.get(name, 0) for name, count in disconnects.items()):
            self.interruptions += self._has_result.is_set()  # an orderly close reports no error
        self._disconnects = disconnects
        is_connected = any(b["state"] == "UP" and b["source"] != "internal" for b in statistics["brokers"].values())
        self.is_cut_off = not is_connected and (self.is_cut_off or bool(self._undecided))
        # Queued records keep their client until one fails, because those of a new client could overtake them.
        may_judge = is_connected or self._undecided or not self._open
        if may_judge and self._watch.is_lost(is_connected, time.monotonic()):
            self.broken = True
        # librdkafka's timestamp is the monotonic clock in microseconds. On a platform where it is not, no report
        # matches and the result is MaybeWritten.
        made_at = statistics["ts"] / 1_000_000
        still: list[_Undecided] = []
        for failed in self._undecided:
            if not failed.failed_at < made_at <= time.monotonic():
                still.append(failed)
            elif _nothing_sent(failed.requests_before, requests):
                never_sent = NotWritten(f"{failed.description}; it was never sent", code=failed.error.name())
                self._done.append((failed.waiter, never_sent))
            else:
                self._fail_as_maybe_written(failed)
        self._undecided = still
        self._requests = requests

    def _give_up_on_reports(self, failed_before: float) -> None:
        late = [failed for failed in self._undecided if failed.failed_at <= failed_before]
        self._undecided = [failed for failed in self._undecided if failed.failed_at > failed_before]
        for failed in late:
            self._fail_as_maybe_written(failed)

    def _fail_as_maybe_written(self, failed: _Undecided) -> None:
        # After a broker loses its state, a client that has already sent records can wait forever, so replace it.
        self.broken = True
        self._done.append((failed.waiter, MaybeWritten(failed.description, code=failed.error.name())))

    def _error(self, error: KafkaError) -> None:
        auth_failure_tracker.observe(error)
        self.interruptions += self._has_result.is_set()
        if is_rejection(error):
            self._auth_error = error.str()
        if error.fatal():
            self.broken = True


def _nothing_sent(before: Requests, after: Requests) -> bool:
    """Return whether no Produce request was sent between two reports. False if the later one lacks a broker."""
    return before.keys() <= after.keys() and all(count == before.get(name, 0) for name, count in after.items())
