"""The app for Faust's own command line: `faust -A amends.processors.faust_app worker -l info`.

Settings come from the environment, as for every component. Importing this module opens no connections, so commands such
as `faust agents` and `faust tables` work without a broker.
"""

from __future__ import annotations

from amends.processors.service.run import faust_app_from_environment

app = faust_app_from_environment()
