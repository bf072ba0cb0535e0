"""The health check of a process's connection to the brokers."""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
