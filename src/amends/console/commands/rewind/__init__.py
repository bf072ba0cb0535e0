"""`amends rewind`: its commands, the steps that they share, and their output."""
