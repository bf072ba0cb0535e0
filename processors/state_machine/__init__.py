"""The state machine of one ledger partition: decodes, routes, applies and replays records. No I/O."""
