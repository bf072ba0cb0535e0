"""The one service through which the pages, the API and the CLI carry out an operator's actions. Does I/O."""
