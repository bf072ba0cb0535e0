"""Diagnoses connection failures at startup, and lists and checks each component's ACLs. Does I/O.

librdkafka retries a rejection indefinitely, so a wrong password looks like a hang. Each component therefore checks its
connection and topic ACLs at startup. A revoked ACL ends a running component, because only an operator can restore it.
An authentication failure only fails `/healthz`, because existing connections survive a credential rotation.

docs/operations/security.md has the settings for TLS, SASL and OAuth, which are tested with both engines. amends rejects
`sasl.*` and `ssl.*` options that the chosen protocol would ignore. Hostnames are verified unless you set
`AMENDS_KAFKA__SSL_ENDPOINT_IDENTIFICATION_ALGORITHM=none`. With mutual TLS, the broker derives the principal from the
certificate's subject (`ssl.principal.mapping.rules`). With OAuth client credentials, the client renews its own tokens.

A Kafka 4 broker validates the tokens with `OAuthBearerValidatorCallbackHandler`, `sasl.oauthbearer.jwks.endpoint.url`
and `sasl.oauthbearer.expected.audience`. List the JWKS URL in the system property
`org.apache.kafka.sasl.oauthbearer.allowed.urls`, and set its truststore in the JAAS line.
`tests/security/secured_broker.py` has a complete broker configuration.

For other token sources, `AMENDS_KAFKA__SASL_OAUTHBEARER_CALLBACK` names a function as `module:function`. Every
component, including the CLI, must be able to import it, so install the module or add its directory to `PYTHONPATH`. The
callback is tested with both engines on Apache Kafka, but not on MSK.

- The function returns the token and its expiry as a Unix time, in seconds or milliseconds. A principal and a dict of
  SASL extensions may follow. If it has a parameter, it receives `AMENDS_KAFKA__SASL_OAUTHBEARER_CONFIG`, or `None`.
- It must be synchronous and thread-safe. The clients of a process share a token until half of its lifetime has passed.
- Its exceptions are quoted in errors and in `/healthz`, so keep secrets out of them. At startup, an exception counts as
  an unreachable broker.
- Each new Kafka client waits about a second for its first token, so processes start more slowly.
"""
