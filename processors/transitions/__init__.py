"""The saga rules: how each ledger event changes a workflow. `reducer` is the entry point. No I/O."""
