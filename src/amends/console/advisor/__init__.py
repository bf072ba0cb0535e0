"""The recovery advisor: asks a language model which of an incident's valid actions to take. It runs none of them."""
