"""How costs change with the size of workflows and of the fleet, and the sizing table that follows from them."""
