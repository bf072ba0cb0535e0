"""Support for a Confluent-compatible schema registry: client, schema id cache and registration. Does I/O.

With a registry, amends writes the Confluent prefix, because Kafka UIs decode only that. A header keeps the fingerprint,
so amends reads its own records during the registry's outage.
"""

from typing import TYPE_CHECKING

from amends.schemas._lazy_exports import install_lazy_exports

if TYPE_CHECKING:
    from amends.kafka.schema_registry.cache import SchemaRegistry, SchemaRegistryState

__all__ = ["SchemaRegistry", "SchemaRegistryState"]

install_lazy_exports(__name__, {"amends.kafka.schema_registry.cache": __all__})  # it loads an HTTP client
