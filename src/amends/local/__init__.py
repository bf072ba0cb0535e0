"""Runs amends on one machine: the commands `demo`, `up` and `serve`, local servers, and the example services."""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
