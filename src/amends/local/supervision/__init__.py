"""Child processes and temporary folders that end with their parent."""
