"""What operator commands read from and write to: Kafka directly, or the API of a console."""
