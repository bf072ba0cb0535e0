"""Protects LangChain agents and LangGraph graphs. See docs/guide/frameworks/langchain.md."""

from amends.integrations._extras import needs_extra

with needs_extra("langchain"):
    from amends.integrations.langchain.graph import protect

__all__ = ["protect"]
