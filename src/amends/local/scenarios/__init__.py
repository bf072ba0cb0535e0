"""Runs the demo's scenarios: starts processes, injects faults, prints a timeline and checks the result."""
