"""Everything that amends says to a model or to a customer, in one place so that it can be read together.

- `questions` has what a model reads in place of a tool's result.
- `notes` has what a model reads at the start of a turn.
- `notices` has what a customer reads: a turn's notice, a receipt and a card.

A sentence names each change once, in its label's words. It says what was done, and does not claim that this still
stands. These modules take plain values and decide nothing.
"""
