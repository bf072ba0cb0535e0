"""The list of the writes that a new call is compared with: those of its own task and of its thread's other tasks."""
