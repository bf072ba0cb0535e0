"""Records the requests of HTTP clients and SDKs as steps of the current workflow. See docs/guide/outgoing-calls.md.

`steps.py` is independent of any protocol. `planning.py` and `exchange.py` apply it to HTTP, `clients/` connects them to
libraries, and `boto/` does the same for AWS.
"""

from amends.integrations.outgoing.interception import Interception, intercept

__all__ = ["Interception", "intercept"]
