"""`amends discover`: proposes contracts for tools. Nothing here is public API."""
