"""`amends doctor`, which checks a deployment from its settings to a workflow that is really undone."""
