# A substitute for apache/kafka if no image registry is reachable: Debian's Java and Maven's jars, with the user, folders,
# volumes and command of the official image. In both images, `kafka.docker.KafkaDockerWrapper` turns the
# KAFKA_… variables into the broker's settings.
FROM debian:trixie-slim
RUN --mount=type=cache,target=/var/cache/apt --mount=type=cache,target=/var/lib/apt/lists \
    apt-get update -qq \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends openjdk-25-jre-headless
RUN useradd --create-home --uid 1000 --shell /bin/bash appuser \
    && mkdir -p /opt/kafka/bin /opt/kafka/config /etc/kafka/docker /etc/kafka/secrets /var/lib/kafka/data /mnt/shared/config \
    && chown -R appuser:appuser /opt/kafka/config /mnt/shared/config /var/lib/kafka /etc/kafka
COPY jars /opt/kafka/libs
COPY --chmod=755 bin /opt/kafka/bin
COPY --chown=appuser etc /etc/kafka/docker
EXPOSE 9092
USER appuser
VOLUME ["/etc/kafka/secrets", "/var/lib/kafka/data", "/mnt/shared/config"]
CMD ["/etc/kafka/docker/run"]
