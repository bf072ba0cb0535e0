"""The start of a rewind is published before the console has read the ledger up to its time."""

from amends.console.decisions.model import Activity
from amends.console.store import Store
from amends.console.store.audit.activity import store_activity
from amends.console.store.audit.tables import list_unpublished
from amends.schemas.topics import Topics


def test_the_start_of_a_rewind_does_not_wait():
    with Store.temporary(Topics()) as store, store.database.writing() as db:
        store_activity(db, Activity.START_REWIND, "ann", 9_000, bulk_id="rw1")
        store_activity(db, Activity.DOWNLOAD, "ann", 9_000)
        assert [each.action for each in list_unpublished(db, 1_000, 10)] == ["start_rewind"]
