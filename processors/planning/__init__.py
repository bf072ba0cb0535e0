"""Computes what a workflow needs next: undos, probes, re-sends and timeouts. No I/O."""
