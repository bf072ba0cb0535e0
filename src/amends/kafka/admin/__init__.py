"""Creates, checks and deletes topics, and describes consumer groups. Does I/O."""
