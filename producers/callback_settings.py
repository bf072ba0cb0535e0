"""Public path of `CallbackSettings`."""

from amends.producers.callbacks.settings import CallbackSettings

__all__ = ["CallbackSettings"]
