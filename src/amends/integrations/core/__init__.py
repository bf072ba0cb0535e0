"""The path under which 0.9.0 has pickled two errors, as in the database of DBOS."""
