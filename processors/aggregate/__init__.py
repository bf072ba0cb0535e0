"""The workflow aggregate, and the indexes that decide the order of its undos. No I/O."""
