"""Generates scripts for agents, and runs each of them with and without `protect`."""
