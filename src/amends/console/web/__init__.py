"""The web console: server-rendered pages over the store and the action service. Needs the `web` extra."""

from amends.console.web.app import install_pages
from amends.console.web.rendering import render_error, render_login

__all__ = ["install_pages", "render_error", "render_login"]
