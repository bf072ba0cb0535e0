"""`amends check`, which reports what could be undone before anything runs."""
