"""The kill runs do not judge a workflow by a status that is older than its last call."""

from types import SimpleNamespace

from tests.killing.late_calls import LateCallListener

from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.producers import workflow
from amends.tools import irreversible


def test_a_call_is_late_until_a_status_covers_it(pipeline):
    @irreversible("shop.email")
    def email(to: str) -> None: ...

    with workflow("order"):
        before_call = len(pipeline._entries) - 1
        email("ada")
    settings = KafkaSettings()
    listener = LateCallListener(settings, lambda _: None)
    for entry in pipeline._entries:
        listener._take(Record(settings.topics.ledger, 0, entry.offset, entry.appended_at_ms, entry.key, entry.value))

    def is_late(folded_to):
        listener.ask(lambda narrator: narrator.statuses.update(order=SimpleNamespace(folded_to=folded_to)))
        return listener.has_late_call("order")

    assert (is_late(before_call), is_late(pipeline._entries[-1].offset)) == (True, False)
