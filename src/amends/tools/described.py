"""Public path of `contract_from`."""

from amends.tools.overrides.from_data import contract_from, requests_of

__all__ = ["contract_from", "requests_of"]
