"""Records in the audit trail the actions that write no ledger event.

An operator controls a bulk rollback or downloads a file, a token changes, or the console rejects a login. The ledger
shows none of this, so the console writes the entry itself. The entry has the form of a decision in a partition that no
ledger has, so that every release can read it from the audit topic.
"""

from __future__ import annotations

from msgspec.structs import replace

from amends.console.decisions.model import Activity
from amends.console.store.audit.entries import ACTIVITY_PARTITION, NAME_MAX, SETTLED, DecisionEntry
from amends.console.store.audit.tables import store_decision
from amends.console.store.database import Transaction
from amends.console.views.decision_outcomes import APPLIED, IGNORED
from amends.schemas.keys import digest
from amends.schemas.text import escape_line


def store_activity(
    db: Transaction, action: Activity, by: str, at_ms: int, note: str = "", *, bulk_id: str = "", once: object = None
) -> None:
    """Store an entry. Of those with the same `once`, which is by default their time, only the first is kept."""
    identity = digest(ascii((action.value, by, note, bulk_id, at_ms if once is None else once)).encode())
    by = escape_line(by)[:NAME_MAX]
    note = escape_line(note)[:NAME_MAX]
    outcome = IGNORED if action is Activity.REFUSED_LOGIN else APPLIED
    place = identity, ACTIVITY_PARTITION, int(identity[:12], 16), at_ms
    entry = DecisionEntry(*place, by, action.value, "", -1, "", "", "", outcome, note, "", "", "", "", bulk_id, SETTLED)
    store_decision(db, replace(entry, has_facts=True), reason="")
