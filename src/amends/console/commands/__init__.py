"""One module for each CLI command. Does I/O."""
