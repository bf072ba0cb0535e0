"""What a processor completes when it is offered more than it can do. Start with `command.py`."""
