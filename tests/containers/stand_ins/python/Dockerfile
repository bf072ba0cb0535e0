# A substitute for python:3.…-slim-trixie if no image registry is reachable: Debian's Python, with pip and venv.
FROM debian:trixie-slim
RUN --mount=type=cache,target=/var/cache/apt --mount=type=cache,target=/var/lib/apt/lists \
    apt-get update -qq \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
       ca-certificates python3 python3-pip python3-venv python-is-python3
CMD ["python3"]
