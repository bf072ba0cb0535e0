"""The compensator process: consumes undo topics, schedules commands and performs the core's I/O."""
