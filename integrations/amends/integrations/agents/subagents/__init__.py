"""What an adapter needs to run an unprotected inner agent as a child workflow. See `Protection.for_child`."""
