"""The HTTP gateway, through which agents in any language use amends.

It is one more adapter on the agent core, so every rule stays there. A client only asks before a call, runs the tool and
reports. The gateway holds each task's `Run` in a session, which is a cache of the ledger: after a gateway is lost, the
client opens its task on another one, which takes it over by the core's ownership rule.
"""
