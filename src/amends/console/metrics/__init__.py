"""The console's Prometheus metrics, computed from the store's aggregates at each scrape."""

from amends.console.metrics.exposition import CONTENT_TYPE, render_metrics

__all__ = ["CONTENT_TYPE", "render_metrics"]
