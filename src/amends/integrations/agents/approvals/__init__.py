"""Calls that wait for an operator's approval: what a paused run remembers of them, and how to wait for the decision."""
