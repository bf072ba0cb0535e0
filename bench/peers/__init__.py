"""amends beside Restate and DBOS: the same jobs, run by the same loop, in alternating windows."""
