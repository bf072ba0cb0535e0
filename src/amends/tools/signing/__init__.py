"""Callback tokens and webhook signatures. No I/O, except reading the secrets of callback tokens."""
