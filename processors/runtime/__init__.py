"""What the engines share: their interface, publishing, state restore, replay reads and health checks.

`interfaces` and `owned_partition` do no I/O.
"""
