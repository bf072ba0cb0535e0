"""Loads settings from the environment, the settings file and secret files."""
