"""The routes of the web console, one module for each section."""
