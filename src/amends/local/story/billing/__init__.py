"""The subscription service of the `rewind` scenario: its tables, its tool and its agent."""
