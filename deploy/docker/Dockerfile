# Build from the repository's root:  docker build -f deploy/docker/Dockerfile -t mosaik:0.18.0 .
FROM python:3.14-slim AS build

# Every backend, and whatever else the guides use on a node. For a smaller image, name fewer:
#   --build-arg EXTRAS=cli,monitoring,s3,sql,uvloop
ARG EXTRAS=all,pydantic
WORKDIR /src
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY migrations migrations
COPY mosaik mosaik
# Install the locked versions, which are the tested ones. The base image's pip may be too old for
# --build-constraint, so it is replaced first. The lock stays in the image, for images that add packages.
# hadolint ignore=DL3013
RUN python -m venv /opt/mosaik \
    && /opt/mosaik/bin/pip install --no-cache-dir --constraint constraints.txt pip \
    && /opt/mosaik/bin/pip install --no-cache-dir --constraint constraints.txt \
        --build-constraint constraints.txt ".[${EXTRAS}]" \
    && cp constraints.txt /opt/mosaik/constraints.txt

FROM python:3.14-slim

# A new Docker volume takes its owner and mode from the directory that it is mounted on.
RUN groupadd --gid 10001 mosaik \
    && useradd --uid 10001 --gid 10001 --no-create-home --no-log-init mosaik \
    && install -d -o 10001 -g 10001 -m 0700 /etc/mosaik /var/lib/mosaik
COPY --from=build /opt/mosaik /opt/mosaik

# The data directory is below the mount point, because Kubernetes mounts a volume as root.
# gunicorn puts its control socket in HOME, and logs an error if it cannot write there.
ENV PATH=/opt/mosaik/bin:$PATH \
    HOME=/tmp \
    MOSAIK_NETWORK__DATA_DIR=/var/lib/mosaik/node \
    MOSAIK_NETWORK__LISTEN=0.0.0.0:4433 \
    MOSAIK_STORAGE__URL=sqlite \
    MOSAIK_GROUP__KEY_FILE=/etc/mosaik/group.key \
    MOSAIK_MONITORING__LISTEN=0.0.0.0:9100

# Kubernetes can verify runAsNonRoot only for a numeric user.
USER 10001:10001
VOLUME /var/lib/mosaik
EXPOSE 4433 9100
# urlopen would send even this address to HTTP_PROXY.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["python", "-c", "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:9100/readyz')"]
# PID 1 would miss a signal that arrives while Python starts. A blocked one waits until mosaik handles it.
ENTRYPOINT ["env", "--block-signal=HUP,INT,TERM", "mosaik"]
# An image that adds your application runs it beside the member, and needs no init process:
#   CMD ["node", "--", "gunicorn", "app:app", "--bind", "0.0.0.0:8000", "--workers", "4"]
CMD ["node"]
