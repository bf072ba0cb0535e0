"""Low-latency reads of recent ledger records, by key or offset range. Does I/O, except `tail_or_seek`."""
