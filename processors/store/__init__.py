"""How a partition holds its state: the workflow cache, the changelog format and snapshots. No I/O."""
