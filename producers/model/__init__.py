"""Types that flows and drivers share: effects, outcomes, errors and the ledger interface. No I/O."""
