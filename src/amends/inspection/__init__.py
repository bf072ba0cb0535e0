"""The commands that set up and examine a user's project or installation: `init`, `check`, `discover` and `doctor`."""
