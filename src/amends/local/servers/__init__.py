"""Starts a local Kafka and Redis, or uses the ones given."""

from amends.local.errors import ServerUnavailable
from amends.local.servers.provision import servers

__all__ = ["ServerUnavailable", "servers"]
