"""Records the calls that go through `amends mcp-proxy` as steps of the caller's own workflow.

`client_hook` wraps the `mcp` package's client session, and `crewai_client` that of CrewAI. `handshake` has the messages
that they exchange with the proxy, and `recording` writes the step. The proxy opens no workflow for such a call, so the
end of a session decides nothing.

That matters because some clients open a session per call. The handshake costs a second request and a second read of the
before-image. If the proxy recorded the calls in a child workflow, they would escape the rules that relate calls.
"""
