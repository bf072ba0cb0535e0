"""Retries a failed call and tries its alternatives. `flow` decides, and `driver` makes the calls."""
