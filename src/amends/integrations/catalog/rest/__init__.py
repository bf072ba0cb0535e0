"""Undo the calls of any REST service with JSON bodies, from a declaration of its resources."""
