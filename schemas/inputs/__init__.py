"""Reads what users write, the same way in every component: text files, the settings file and durations."""
