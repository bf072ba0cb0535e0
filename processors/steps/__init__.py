"""State machines of a single step. No I/O.

`call_attempts` tracks the call, and `reconciliation` resolves unknown outcomes. `undo_attempts` retries undos, with the
backoff from `retry_backoff_ms`.
"""
