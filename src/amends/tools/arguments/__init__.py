"""Works with a call's arguments and results: expressions, resource keys and secrets. No I/O."""
