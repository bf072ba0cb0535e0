"""The stored state of a workflow: one `Header`, and one `Step` for each call, which holds the call's `Undo`.

- Each record has the fields that most events read or replace, and then one group of fields for each feature. All
  records that do not use a feature share its default group, so it takes no memory and no room in the stored row.
- Records are immutable. An event typically replaces the header and one step.
- Derived values are not stored. `step_queries` computes a step's status from its attempts, and what remains to be
  undone from its attempts and its undo.
- Offsets refer to the workflow's ledger partition. Times are the broker's append times in ms. Payloads stay in the
  ledger, and the state keeps their offsets.
- Records and groups are stored by field position (`store.rows`). Append a new field to its group, or a new group to its
  record, and never reorder them.
"""
