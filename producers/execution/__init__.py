"""Runs the flows with threads, asyncio and Kafka: workflow scopes, heartbeats and ledger writes. Does I/O."""
