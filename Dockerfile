# One image for every component: `docker run amends serve MODULE…`, `… processor` or `… topics create`. It can serve the
# ready-made contracts as it is: `… compensator stripe aws`. See docs/operations/deployment.md. Building needs BuildKit.
#
#   docker build -t amends .                              the production image
#   docker build -t amends-examples --target examples .   the same, plus the demo's dependencies
#
# For a smaller image, list fewer extras, as in --build-arg EXTRAS=serve.
# To pin the base image by digest, pass --build-arg PYTHON=python:…@sha256:….
# To use your own package index, pass --secret id=pip.conf,src=FILE. If it has a private CA, also pass --secret
# id=ca.crt,src=FILE and refer to /run/secrets/ca.crt in pip.conf. Neither file is stored in a layer.
ARG PYTHON=python:3.15.1-slim-trixie

FROM ${PYTHON} AS build
ARG EXTRAS=processors,faust,compensators,mcp,console,web,otel,encryption,aws,postgres
WORKDIR /src
# The constraints pin the build dependencies as well as the runtime dependencies.
ENV PIP_CONSTRAINT=/src/constraints.txt PIP_DISABLE_PIP_VERSION_CHECK=1
COPY . .
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf --mount=type=secret,id=ca.crt \
    --mount=type=cache,target=/root/.cache/pip \
    python -m venv --without-pip /opt/amends \
    && pip wheel --quiet --no-deps --wheel-dir /wheels . \
    && pip --python /opt/amends/bin/python install --quiet "$(ls /wheels/amends-*.whl)[${EXTRAS}]"

FROM ${PYTHON} AS amends
LABEL org.opencontainers.image.title="amends" \
      org.opencontainers.image.description="Undo for agent fleets" \
      org.opencontainers.image.licenses="Apache-2.0"
RUN groupadd --gid 10001 amends \
    && useradd --uid 10001 --gid amends --home-dir /app --no-create-home --shell /usr/sbin/nologin amends \
    && mkdir /app
COPY --from=build /opt/amends /opt/amends
COPY --from=build /src/constraints.txt /opt/amends/constraints.txt
# To add your tools in a derived image, use `USER root`, `RUN pip install -c /opt/amends/constraints.txt stripe`, `COPY
# shop /app/shop` and `USER 10001:10001`.
ENV PATH=/opt/amends/bin:$PATH \
    PIP_PYTHON=/opt/amends/bin/python \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
WORKDIR /app
# The user is numeric so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
# The exec form makes amends process 1, so it receives SIGTERM directly.
ENTRYPOINT ["amends"]
CMD ["--help"]

FROM amends AS examples
USER root
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf --mount=type=secret,id=ca.crt \
    --mount=type=cache,target=/root/.cache/pip \
    pip install --quiet --disable-pip-version-check -c /opt/amends/constraints.txt localstripe stripe psutil
USER 10001:10001

# Docker builds the last stage by default, so this makes `amends` the default target.
FROM amends
