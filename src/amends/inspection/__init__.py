"""The commands that examine a user's tools or installation: `check`, `discover` and `doctor`."""
