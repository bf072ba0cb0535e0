"""Engines that feed ledger records to the state machine and store its checkpoints.

Each implements `runtime.interfaces`. They do not import each other.
"""
