"""The shop of the `sql` scenario: its tables and its agent."""
