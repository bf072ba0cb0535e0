"""Turns records into the words, numbers and shapes that pages show. No I/O."""
