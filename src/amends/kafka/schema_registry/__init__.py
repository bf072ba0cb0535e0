"""Support for a Confluent-compatible schema registry: client, schema id cache and registration. Does I/O."""

from amends.kafka.schema_registry.cache import SchemaRegistry, SchemaRegistryState

__all__ = ["SchemaRegistry", "SchemaRegistryState"]
