#!/bin/bash
# Runs a Kafka class, like Kafka's own script of this name.
exec java ${KAFKA_HEAP_OPTS:--Xmx256m} ${KAFKA_JVM_PERFORMANCE_OPTS:-} -XX:-UsePerfData -Djava.awt.headless=true ${KAFKA_OPTS:-} -cp '/opt/kafka/libs/*' "$@"
