"""Diagnoses connection failures at startup, and lists and checks each component's ACLs. Does I/O.

All components, including agents, use the same settings. amends rejects `sasl.*` and `ssl.*` options that the chosen
protocol would ignore. Hostnames are verified unless you set `AMENDS_KAFKA__SSL_ENDPOINT_IDENTIFICATION_ALGORITHM=none`.
Each method below is tested with both engines. Kerberos (GSSAPI) is not included in the client's wheels and is untested.

For TLS, set the first two variables. Add the others for mutual TLS, where the broker derives the principal from the
certificate's subject (`ssl.principal.mapping.rules`).

    $ export AMENDS_KAFKA__SECURITY_PROTOCOL=SSL
    $ export AMENDS_KAFKA__SSL_CA_LOCATION=/etc/amends/kafka-ca.pem          # omit if the system trusts the CA
    $ export AMENDS_KAFKA__SSL_CERTIFICATE_LOCATION=/etc/amends/processor.crt
    $ export AMENDS_KAFKA__SSL_KEY_LOCATION=/etc/amends/processor.key
    $ export AMENDS_KAFKA__SSL_KEY_PASSWORD_FILE=/run/secrets/key-password   # if the key is encrypted

For SASL, use `SCRAM-SHA-512`, `SCRAM-SHA-256` or `PLAIN`. With OAuth client credentials, the client fetches and renews
its own tokens.

    $ export AMENDS_KAFKA__SECURITY_PROTOCOL=SASL_SSL
    $ export AMENDS_KAFKA__SSL_CA_LOCATION=/etc/amends/kafka-ca.pem
    $ export AMENDS_KAFKA__SASL_MECHANISM=OAUTHBEARER
    $ export AMENDS_KAFKA__SASL_OAUTHBEARER_METHOD=oidc
    $ export AMENDS_KAFKA__SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL=https://login.example.com/oauth2/token
    $ export AMENDS_KAFKA__SASL_OAUTHBEARER_CLIENT_ID=amends-processor
    $ export AMENDS_KAFKA__SASL_OAUTHBEARER_CLIENT_SECRET_FILE=/run/secrets/client-secret
    $ export AMENDS_KAFKA__SASL_OAUTHBEARER_SCOPE=kafka                 # if the endpoint requires a scope
    $ export AMENDS_KAFKA__HTTPS_CA_LOCATION=/etc/amends/login-ca.pem   # if the endpoint uses a private CA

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
