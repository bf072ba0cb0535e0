"""The patches for each HTTP library. Each module has `install`, which returns the function that removes its patches."""
