"""`amends serve`: all services of a small production installation, under one parent process."""
