"""Builds the requests and reads the responses of handlers that are defined as data. No I/O."""
