"""Read-only checks of undo credentials. The pre-flight gate shares the rules for requests and functions."""
