"""Public path of `settle_callback`."""

from amends.producers.callbacks.bootstrap import door_from_environment, settle_callback

__all__ = ["door_from_environment", "settle_callback"]
