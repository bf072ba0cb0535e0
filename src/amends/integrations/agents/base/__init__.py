"""The types and the rules that every other part of the agent core uses."""
