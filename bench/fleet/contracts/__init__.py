"""What each column with amends declares. A module has its `TOOLS`, and the contracts of its intercepted `REQUESTS`."""
