"""Calls that wait for an operator's approval: what a paused run remembers of them, and how to wait for the decision.

A sub-agent's call blocks instead of pausing the run, except in LangGraph with the parent's checkpointer. The operator
is asked again if a call's arguments are edited.

A run that is resumed without a valid decision pauses again.
"""
