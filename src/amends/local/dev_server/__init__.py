"""The parts of `amends up`: its directory, its ledger, reloading, and the lines that it prints."""
