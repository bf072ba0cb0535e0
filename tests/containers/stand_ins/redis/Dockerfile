# A substitute for redis:…-bookworm if no image registry is reachable: Debian's Redis, with the user, folder and command of
# the official image.
FROM debian:trixie-slim
RUN groupadd --system --gid 999 redis && useradd --system --uid 999 --gid redis redis
RUN --mount=type=cache,target=/var/cache/apt --mount=type=cache,target=/var/lib/apt/lists \
    apt-get update -qq \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends redis-server redis-tools
RUN mkdir /data && chown redis:redis /data
VOLUME ["/data"]
WORKDIR /data
EXPOSE 6379
CMD ["redis-server", "--protected-mode", "no"]
