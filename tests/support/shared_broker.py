"""The setup of a broker that many tests share."""

from amends.local.servers.kafka_jars import BrokerSetup

# With the usual session of three seconds, a broker that stalls on a busy machine loses its partitions for a time.
NEVER_RESTARTED = BrokerSetup(settings={"broker.session.timeout.ms": "600000"})
