"""Decides which due commands are sent now: concurrency limits, rate limits and circuit breakers. No I/O."""
