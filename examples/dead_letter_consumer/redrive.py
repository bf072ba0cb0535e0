"""Redrives a dead letter through the console's API. It needs only the standard library.

Usage: python redrive.py CONSOLE_URL DEAD_LETTER_ID REASON

If the console has a login, put an operator's API token in AMENDS_CONSOLE__TOKEN.
"""

import json
import os
import sys
from urllib.error import HTTPError
from urllib.request import Request, urlopen


def redrive(console_url: str, dead_letter_id: str, reason: str) -> str:
    """Ask for a retry of the letter's undo, and return the console's message. Raises HTTPError if it refuses."""
    action = {"action": "redrive", "target": "dead-letter", "id": dead_letter_id, "reason": reason}
    request = Request(f"{console_url.rstrip('/')}/api/v1/actions", json.dumps(action).encode())
    request.add_header("Content-Type", "application/json")
    token = os.environ.get("AMENDS_CONSOLE__TOKEN", "").strip()
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    with urlopen(request, timeout=60) as response:
        return str(json.load(response)["data"]["message"])


if __name__ == "__main__":
    try:
        print(redrive(*sys.argv[1:]))
    except HTTPError as error:
        sys.exit(f"The console answered {error.code}: {error.read().decode()}")
