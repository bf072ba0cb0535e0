"""What every process of amends needs: the settings loader, logging, tracing, health endpoints and HTTP requests."""
