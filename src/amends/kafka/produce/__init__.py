"""Acknowledged and transactional writes. Does I/O."""
