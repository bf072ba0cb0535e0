"""The tables of the read model, and the migrations between their versions.

A console opens a database and reads its version. It creates an empty database from `SCHEMA`, and takes an older one
through `MIGRATIONS`, one version at a time.
"""

from __future__ import annotations

import re
import struct

VERSION = 11
"""Increase this when the tables or the meaning of their rows change, and add the step to `MIGRATIONS`."""
INTEGER_MAX = 2**63 - 1
SHARED_ROWS = "shared rows"
"""The lock for rows that the records of several partitions change: counters, effects, incidents and broadcasts."""

_EFFECTS = """
CREATE TABLE effects (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, target TEXT, is_undone BOOL, is_replay BOOL, from_ms INT,
    until_ms INT, PRIMARY KEY (workflow_id, run, step_id)
);
CREATE INDEX effects_by_target ON effects (target, is_undone);
CREATE TABLE lost_effects (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, undone_by TEXT, undone_by_run INT, at_ms INT,
    PRIMARY KEY (workflow_id, run, step_id)
) WITHOUT ROWID;
CREATE INDEX lost_effects_by_time ON lost_effects (at_ms)
"""

_RESTORES = """
CREATE TABLE kept_writes (
    workflow_id TEXT, run INT, step_id TEXT, record TEXT, collection TEXT, from_ms INT, until_ms INT, image TEXT,
    names TEXT, tool TEXT, PRIMARY KEY (workflow_id, run, step_id)
);
CREATE INDEX kept_writes_by_record ON kept_writes (record, until_ms);
CREATE TABLE undone_values (
    workflow_id TEXT, run INT, step_id TEXT, record TEXT, collection TEXT, from_ms INT, until_ms INT, image TEXT,
    name TEXT, tool TEXT, kept_id TEXT, kept_run INT, kept_step_id TEXT, kept_tool TEXT, kept_image TEXT,
    PRIMARY KEY (workflow_id, run, step_id, name)
);
CREATE INDEX undone_values_by_record ON undone_values (record, until_ms);
CREATE INDEX undone_values_by_kept ON undone_values (kept_id, kept_run) WHERE kept_id IS NOT NULL;
CREATE INDEX undone_values_by_time ON undone_values (until_ms) WHERE kept_id IS NOT NULL;
CREATE TABLE restores (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, image TEXT, collection TEXT, name TEXT, names_needed INT,
    is_earlier BOOL, called_ms INT, ended_ms INT, opened_ms INT, closed_ms INT, has_compared BOOL, has_written BOOL,
    PRIMARY KEY (workflow_id, run, step_id, is_earlier, name, closed_ms)
);
CREATE INDEX restores_by_name ON restores (name, is_earlier, closed_ms, called_ms);
CREATE TABLE stale_restores (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, undone_by TEXT, undone_by_run INT, at_ms INT,
    restoring_step_id TEXT, PRIMARY KEY (undone_by, undone_by_run, restoring_step_id)
);
CREATE INDEX stale_restores_by_run ON stale_restores (workflow_id, run);
CREATE INDEX stale_restores_by_time ON stale_restores (at_ms)
"""

# `lost_effects.py` describes the two tables that remain. What the others had found becomes rows without a record.
_LASTING_WRITES = """
CREATE TABLE lasting_writes (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, record TEXT, collection TEXT, names TEXT, from_ms INT,
    until_ms INT, image TEXT, PRIMARY KEY (workflow_id, run, step_id, record)
);
CREATE INDEX lasting_writes_by_record ON lasting_writes (record, until_ms);
INSERT INTO lasting_writes
SELECT workflow_id, run, step_id, tool, record, collection, names, from_ms, until_ms, image FROM kept_writes
UNION ALL SELECT workflow_id, run, step_id, tool, target, '', 'effect', CASE WHEN is_replay THEN 0 ELSE from_ms END,
    until_ms, '' FROM effects WHERE NOT is_undone
UNION ALL SELECT workflow_id, run, step_id, tool, name, collection, 'kept over ' || name, called_ms, closed_ms,
    coalesce(image, '') FROM restores WHERE is_earlier AND NOT has_written
ON CONFLICT DO NOTHING;
ALTER TABLE undone_values ADD COLUMN ended_by_ms INT DEFAULT 1152921504606846976;
ALTER TABLE undone_values ADD COLUMN is_undo BOOL DEFAULT FALSE;
INSERT INTO undone_values (workflow_id, run, step_id, tool, record, collection, name, from_ms, until_ms, image)
SELECT workflow_id, run, step_id, tool, target, '', 'effect', from_ms, until_ms, '' FROM effects WHERE is_undone;
INSERT INTO undone_values (
    workflow_id, run, step_id, name, until_ms, image, is_undo, kept_id, kept_run, kept_step_id, kept_tool
)
SELECT undone_by, undone_by_run, '', workflow_id || ' ' || run || ' ' || step_id, at_ms, '', FALSE,
    workflow_id, run, step_id, tool FROM lost_effects
UNION ALL SELECT undone_by, undone_by_run, restoring_step_id, '', at_ms, '', TRUE,
    workflow_id, run, step_id, tool FROM stale_restores;
DROP TABLE effects; DROP TABLE lost_effects; DROP TABLE kept_writes; DROP TABLE restores; DROP TABLE stale_restores
"""

# A run has either copies of its records in `events`, or a row here. `runs/summaries.py` defines the two JSON columns.
_SUMMARIES = """
CREATE TABLE summaries (workflow_id TEXT, run INT, part INT, offsets TEXT, calls TEXT, PRIMARY KEY (workflow_id, run))
"""
_FOOTPRINTS = "ALTER TABLE summaries ADD COLUMN footprint TEXT"  # `views/effects/footprint.py`, as JSON

# `audit/entries.py` describes the columns. `has_text` is false once a decision's reason has expired with the ledger.
_LASTING_AUDIT = """
ALTER TABLE audit ADD COLUMN amounts TEXT;
ALTER TABLE audit ADD COLUMN bulk_id TEXT DEFAULT '';
ALTER TABLE audit ADD COLUMN version INT DEFAULT 2;
ALTER TABLE audit ADD COLUMN has_text BOOL DEFAULT TRUE;
ALTER TABLE audit ADD COLUMN is_published BOOL DEFAULT FALSE;
CREATE INDEX audit_with_text ON audit (part, offset) WHERE has_text;
CREATE INDEX audit_by_bulk ON audit (bulk_id, sort);
CREATE INDEX audit_incomplete ON audit (at_ms) WHERE amounts IS NULL;
CREATE INDEX audit_unpublished ON audit (at_ms) WHERE NOT is_published;
CREATE TABLE results (
    identity TEXT PRIMARY KEY, version INT, at_ms INT, result TEXT, tenant TEXT, agent TEXT, tool TEXT, amount TEXT,
    currency TEXT, took_ms INT, shared_effect TEXT, kept_by TEXT, is_published BOOL
);
CREATE INDEX results_by_time ON results (at_ms);
CREATE INDEX results_shared ON results (shared_effect) WHERE shared_effect != '';
CREATE INDEX results_unpublished ON results (at_ms) WHERE NOT is_published
"""
_INHERITED_AGENTS = """
ALTER TABLE results ADD COLUMN child TEXT DEFAULT '';
CREATE INDEX results_of_children ON results (at_ms) WHERE child != ''
"""
_AUDIT_FACTS = """
ALTER TABLE audit ADD COLUMN has_facts BOOL DEFAULT FALSE;
ALTER TABLE audit ADD COLUMN risk_summary TEXT DEFAULT '';
ALTER TABLE audit ADD COLUMN was_deferred BOOL DEFAULT FALSE;
ALTER TABLE audit ADD COLUMN lasting_note TEXT DEFAULT '';
ALTER TABLE audit ADD COLUMN started_by TEXT;
ALTER TABLE audit ADD COLUMN confirmed_by TEXT
"""
_OLD_AUDIT = """
UPDATE audit SET version = 1, outcome = 'unverified',
    note = note || ', and the console cannot tell whether the processor ignored it' WHERE outcome = 'rejected';
UPDATE audit SET version = 0 WHERE note = 'the ledger holds no such workflow run';
INSERT INTO meta VALUES ('results after', '00')
"""
_OLD_LINKS = "INSERT INTO meta VALUES ('links after', '00')"  # for `runs/old_links.py`
_OLD_SEARCH_TERMS = "INSERT INTO meta VALUES ('search terms after', '00')"  # for `runs/old_terms.py`

# A run is paused while its `last_offset` is the one here.
_PAUSED_RUNS = "CREATE TABLE paused_runs (workflow_id TEXT, run INT, last_offset INT, PRIMARY KEY (workflow_id, run))"
_OLD_PAUSES = """
INSERT INTO paused_runs SELECT workflow_id, run, last_offset FROM runs
    WHERE phase = 'RUNNING' AND substr(reason, 1, 8) = 'paused: '
"""
UNCONTINUED_TURNS = (
    "SELECT sort FROM terms u WHERE kind = 'interruption' AND value = 'uncontinued' "
    "AND NOT EXISTS (SELECT 1 FROM terms s WHERE s.kind = u.kind AND s.value = 'settled' AND s.sort = u.sort) "
    "AND EXISTS (SELECT 1 FROM runs r WHERE r.sort = u.sort AND +r.phase IN ('FINISHING', 'SUCCEEDED'))"
)
"""Selects the interrupted turns that nobody has continued or rolled back (`schemas.rules.interrupted_turns`)."""
IS_PAUSED = (
    "EXISTS (SELECT 1 FROM paused_runs p "
    "WHERE p.workflow_id = runs.workflow_id AND p.run = runs.run AND p.last_offset = runs.last_offset)"
)

# A rebuild would lose what Kafka has compacted away, such as the history of incidents, so older databases are migrated.
# Before version 4, a skipped ledger record left no note (`writer.skipped_note`), so any of them may have been skipped.
MIGRATIONS = {
    1: "ALTER TABLE audit ADD COLUMN accepted_risk TEXT DEFAULT ''",
    2: _EFFECTS,
    3: """
        ALTER TABLE incident_changes ADD COLUMN number INT;
        UPDATE incident_changes SET number = rowid;
        ALTER TABLE meta RENAME TO untyped_meta;
        CREATE TABLE meta (name TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID;
        INSERT INTO meta SELECT * FROM untyped_meta;
        DROP TABLE untyped_meta;
        INSERT INTO meta SELECT 'skipped ' || part, next - 1 FROM positions WHERE topic LIKE '%.ledger'""",
    4: _SUMMARIES,
    5: _FOOTPRINTS,
    6: f"{_LASTING_AUDIT}; {_OLD_AUDIT}; {_OLD_LINKS}",
    7: _INHERITED_AGENTS,
    8: f"{_RESTORES}; {_AUDIT_FACTS}; {_PAUSED_RUNS}; {_OLD_PAUSES}",
    9: _LASTING_WRITES,
    10: _OLD_SEARCH_TERMS,
}
"""The statements that bring a database from a version to the next. Versions before 4 existed only for SQLite."""

# `sort` is `sort_key` of a record's time and position, so order and cursors are the same after a rebuild.
SCHEMA = f"""
CREATE TABLE meta (name TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID;
CREATE TABLE positions (topic TEXT, part INT, next INT, at_ms INT, PRIMARY KEY (topic, part)) WITHOUT ROWID;
CREATE TABLE counters (name TEXT, label TEXT, value INT, PRIMARY KEY (name, label)) WITHOUT ROWID;
CREATE TABLE minutes (minute INT, name TEXT, value INT, PRIMARY KEY (minute, name)) WITHOUT ROWID;
CREATE TABLE gaps (part INT, ended_ms INT, gap_ms INT, PRIMARY KEY (part, ended_ms)) WITHOUT ROWID;
CREATE TABLE signed (part INT, offset INT, at_ms INT, key BLOB, value BLOB);
CREATE INDEX signed_by_time ON signed (part, at_ms);
CREATE TABLE controls (key BLOB, part INT, offset INT, at_ms INT, value BLOB, PRIMARY KEY (key, part, offset));

CREATE TABLE events (workflow_id TEXT, offset INT, run INT, at_ms INT, is_snapshot BOOL, context TEXT, value BLOB);
CREATE INDEX events_by_workflow ON events (workflow_id, offset, run);

CREATE TABLE runs (
    sort BLOB PRIMARY KEY, workflow_id TEXT, run INT, part INT, last_offset INT, phase TEXT, is_open BOOL,
    is_vacant BOOL, agent TEXT, tenant TEXT, started_at_ms INT, updated_at_ms INT, steps INT, tools TEXT, reason TEXT
) WITHOUT ROWID;
CREATE UNIQUE INDEX runs_by_id ON runs (workflow_id, run);
CREATE INDEX runs_by_phase ON runs (phase, sort);
CREATE INDEX runs_open ON runs (sort, phase, is_vacant) WHERE is_open;
CREATE INDEX runs_by_position ON runs (part, last_offset) WHERE NOT is_open;

CREATE TABLE terms (kind TEXT, value TEXT, sort BLOB, PRIMARY KEY (kind, value, sort)) WITHOUT ROWID;
CREATE INDEX terms_by_run ON terms (sort);

CREATE TABLE steps (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, lane TEXT, tenant TEXT, amount TEXT, currency TEXT,
    at_risk BOOL, state TEXT, since_ms INT, retry_at_ms INT, closes_at_ms INT, error TEXT,
    PRIMARY KEY (workflow_id, run, step_id)
) WITHOUT ROWID;
CREATE INDEX steps_at_risk ON steps (currency, amount) WHERE at_risk;
CREATE INDEX steps_waiting ON steps (lane, state, since_ms, tool) WHERE state != '';
CREATE INDEX steps_by_window ON steps (closes_at_ms) WHERE state != '';

CREATE TABLE statuses (workflow_id TEXT PRIMARY KEY, folded_to INT, started_at_ms INT, value BLOB);
CREATE INDEX statuses_by_time ON statuses (started_at_ms);

CREATE TABLE incidents (
    id TEXT PRIMARY KEY, opened_at_ms INT, is_open BOOL, kind TEXT, tool TEXT, lane TEXT, agent TEXT,
    workflow_id TEXT, run INT, step_id TEXT, part INT, folded_to INT, amount TEXT, currency TEXT, value BLOB
);
CREATE INDEX incidents_by_time ON incidents (opened_at_ms, id, kind, tool, lane, agent);
CREATE INDEX incidents_open ON incidents (kind, tool, lane, opened_at_ms, id, workflow_id, run, step_id) WHERE is_open;
CREATE INDEX incidents_by_workflow ON incidents (workflow_id, run, is_open);
CREATE INDEX incidents_by_position ON incidents (part, folded_to) WHERE NOT is_open;
CREATE TABLE incident_parts (id TEXT, part INT, value BLOB, PRIMARY KEY (id, part));
CREATE TABLE incident_changes (id TEXT, at_ms INT, state TEXT, version INT, text TEXT, number INT);
CREATE INDEX incident_changes_by_id ON incident_changes (id);

CREATE TABLE dead_letters (
    id TEXT PRIMARY KEY, at_ms INT, lane TEXT, topic TEXT, part INT, offset INT, workflow_id TEXT, tool TEXT,
    incident_id TEXT, brief BLOB, errors TEXT, value BLOB
);
CREATE INDEX dead_letters_by_time ON dead_letters (at_ms, id, lane, tool, workflow_id, incident_id);
CREATE INDEX dead_letters_by_incident ON dead_letters (incident_id, workflow_id, lane);
CREATE INDEX dead_letters_by_position ON dead_letters (topic, part, offset);

CREATE TABLE audit (
    sort BLOB PRIMARY KEY, identity TEXT UNIQUE, part INT, offset INT, at_ms INT, by TEXT, action TEXT, reason TEXT,
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, lane TEXT, outcome TEXT, note TEXT, key_id TEXT,
    incident_id TEXT, accepted_risk TEXT DEFAULT ''
) WITHOUT ROWID;
CREATE INDEX audit_by_workflow ON audit (workflow_id, sort);
CREATE INDEX audit_by_incident ON audit (incident_id, sort) WHERE incident_id != '';
CREATE INDEX audit_by_position ON audit (part, offset);
{_EFFECTS};
{_RESTORES};
{_LASTING_WRITES};
{_SUMMARIES};
{_FOOTPRINTS};
{_LASTING_AUDIT};
{_INHERITED_AGENTS};
{_AUDIT_FACTS};
{_PAUSED_RUNS}
"""
_DROPPED = re.findall(r"DROP TABLE (\w+)", SCHEMA)
TABLES = tuple(name for name in re.findall(r"CREATE TABLE (\w+)", SCHEMA) if name not in _DROPPED)


def sort_key(at_ms: int, partition: int = 0, offset: int = 0) -> bytes:
    """Return bytes that sort by time, then by position in the ledger."""
    return struct.pack(">QHQ", min(max(at_ms, 0), INTEGER_MAX), partition, max(offset, 0))
