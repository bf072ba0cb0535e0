"""The `amends` command line and the notifier that pages operators."""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
