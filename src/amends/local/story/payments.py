"""Run localstripe on loopback: `python -m amends.local.story.payments PORT`.

localstripe's own command has no option for the address and listens on every interface.
"""

import sys

from aiohttp import web
from localstripe.resources import store
from localstripe.server import app

if __name__ == "__main__":
    store.dump_to_disk = lambda: None  # localstripe would write all its data to a fixed file in /tmp at every change
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))
