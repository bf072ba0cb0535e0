"""Rewind: takes back the successful workflows of an agent and a period, newest first."""
