"""The order-fulfilment example of `amends demo`: an agent, its tools, fake services and an audit of their effects."""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
