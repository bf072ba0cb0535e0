"""`amends notifier`: pages an operator once for each cause of incidents, and resolves the page when the last closes.

`consumer` reads incidents, `backlog` tracks the pages that are due, and `sender` delivers them.
`backlog`, `backoff`, `incidents`, `page`, `queues`, `sinks` and `templates` do no I/O.
"""

from amends.schemas._aliases import install_aliases

install_aliases(__name__)
