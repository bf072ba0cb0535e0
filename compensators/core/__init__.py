"""The compensation protocol, as generators that yield the I/O they need. No I/O.

`execute_command.py` claims an undo (`claim_and_run_undos`), `ownership.py` checks the claim against the ledger, and
`undo_attempt.py` runs the undo.
"""
