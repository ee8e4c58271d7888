# An image of meridian, built from source with BuildKit. In the root of the checkout:
#   docker build --tag localhost/meridian --file deploy/docker/Dockerfile .
# To pack a binary that is there already, take Dockerfile.binary.

# The C library of BASE must not be older than that of RUST.
ARG RUST=rust:1.100.1-trixie
ARG BASE=debian:trixie-slim

FROM ${RUST} AS build
WORKDIR /src
COPY . .
# The caches keep the downloaded and the compiled dependencies between builds. Cargo compares modification times, and
# the cache may come from a newer checkout, so `touch` makes it compile meridian's own crates in any case.
RUN --mount=type=cache,id=meridian-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=meridian-target,target=/src/target,sharing=locked \
    find crates proto -type f -exec touch {} + \
    && cargo build --locked --profile production --package meridian \
    && cp target/production/meridian /meridian

# From here on the same as in Dockerfile.binary.
FROM ${BASE}
# Root certificates, for backups to S3.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] \
    || { apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*; }
RUN groupadd --gid 7400 meridian \
    && useradd --uid 7400 --gid 7400 --home-dir /var/lib/meridian --no-create-home --shell /usr/sbin/nologin meridian \
    && install --directory --owner meridian --group meridian --mode 700 /var/lib/meridian /backups
COPY --from=build /meridian /usr/local/bin/
COPY --chown=7400:7400 deploy/docker/node.toml /etc/meridian/
COPY LICENSE /usr/share/doc/meridian/
USER meridian
# Relative paths begin here, that of the data directory by default too.
WORKDIR /var/lib/meridian
VOLUME /var/lib/meridian
# The metrics address is a variable because `meridian health` reads it too.
ENV MERIDIAN_CONFIG=/etc/meridian/node.toml MERIDIAN_METRICS_LISTEN=0.0.0.0:7490
# Redis, Redis with TLS, Redis Cluster, other nodes, metrics, HTTP, HTTPS.
EXPOSE 6379 6380 7000 7400 7490 8079 8443
# Checks only this process. A restart would not help a process whose cluster has lost a shard.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["meridian", "health"]
ENTRYPOINT ["meridian"]
CMD ["start"]
