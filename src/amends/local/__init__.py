"""Runs amends on one machine: `amends demo`, `amends up`, and the servers and example services they start."""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
