"""Rules that several components must apply identically. No I/O."""
