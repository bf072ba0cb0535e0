"""The idempotency registry on Redis. It is the compensator's only code that imports redis-py. Does I/O."""
