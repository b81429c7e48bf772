# The image as `make image` builds it, for those who have Docker, Podman or buildah: the same files, from the same three sources.
# BASE is where its Debian packages come from: Debian 12, Ubuntu 24.04 or a later one. Python comes from conda-forge.
ARG BASE=docker.io/library/debian:12-slim
FROM ${BASE} AS base

# This stage only downloads and unpacks the target's packages, so BASE may have another architecture. tools/publish.sh relies on that.
FROM base AS build
RUN apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates python3-venv
WORKDIR /checkout
COPY tools tools
RUN sh tools/set-up.sh --for=image image
COPY . .
ARG TARGETARCH
RUN .venv/bin/python -m tools.release root --architecture "${TARGETARCH:-$(dpkg --print-architecture)}" --to /image

FROM scratch
COPY --from=build /image/system /
COPY --from=build /image/libraries /
COPY --from=build /image/program /
ENV PATH=/usr/bin PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 TMPDIR=/dev/shm SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
USER 65534:65534
WORKDIR /
LABEL org.opencontainers.image.title=metallb-py org.opencontainers.image.licenses=Apache-2.0
ENTRYPOINT ["metallb-py"]
