"""`amends console`: assembles the pages, the API and the follower, and serves them. Needs the `web` extra."""
