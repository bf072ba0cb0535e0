"""What every engine is asked to do, and the counters that show whether it did. Imports nothing of amends."""
