"""Connects `recording.py` to the client libraries. Each module's `install` returns the function that reverts it.

Savepoints, connection pools and PgBouncer in transaction mode work as usual. In psycopg's pipeline mode, amends waits
for each statement of a workflow.

Calls below the driver's API bypass amends, such as those of psycopg's `pgconn` or a bare `extensions.cursor(...)` in
psycopg2. A guarded role refuses their writes.
"""
