"""What workflows have done to external systems: the sums of their effects, and the order in which to undo them."""
