"""Lets pickle find the classes of stored errors."""

from amends.integrations.agents.errors import NotProtected, RolledBack

__all__ = ["NotProtected", "RolledBack"]
