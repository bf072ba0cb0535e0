"""The same day of jobs with and without amends. `command` describes the method."""
