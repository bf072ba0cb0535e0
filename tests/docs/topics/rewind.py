"""The reference for rewinds."""

from tests.docs.markdown import page
from tests.docs.topics import sections

SECTIONS = {
    "Selection": "amends.console.rewind.selection",
    "Preview": "amends.console.rewind.preview",
    "Order and progress": "amends.console.rewind.progress",
    "Shared resources": "amends.console.views.effects.claims",
    "Changes after the preview": "amends.console.rewind.watch",
    "The two-person rule": "amends.console.rewind.controls",
    "Report": "amends.console.rewind.report",
    "API": "amends.console.api.rewinds",
}


def render() -> str:
    guide = "See also the [guide](../operations/rewind.md) and the [commands](cli.md#amends-rewind)."
    return page("Rewind reference", [guide, *sections(SECTIONS)])
