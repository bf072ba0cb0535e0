"""This module is empty. Its path stays, because earlier releases had it."""
