"""The Kafka reads and writes behind the commands. Does I/O."""
