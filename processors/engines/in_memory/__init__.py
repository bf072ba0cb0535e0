"""A deterministic engine and broker for tests and the simulation. No I/O."""
