"""The default engine: a consumer group that commits state and offsets in Kafka transactions. Does I/O."""
