"""The CLI framework: the root app, command discovery, shared options, output and exit codes."""
