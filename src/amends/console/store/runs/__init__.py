"""What the store keeps of each workflow run: its rows, and either copies of its records or their offsets."""
