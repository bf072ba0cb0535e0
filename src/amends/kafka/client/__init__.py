"""librdkafka handles and options."""
