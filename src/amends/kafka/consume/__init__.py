"""Consumer group members and readers of assigned partitions. Does I/O."""
