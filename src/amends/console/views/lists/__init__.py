"""What lists share on pages, in the API and in the CLI: periods, orders and CSV files. No I/O."""
