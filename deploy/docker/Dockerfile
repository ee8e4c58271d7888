# An image of meridian, built from source. In the root of the checkout:
#   docker build --tag localhost/meridian --file deploy/docker/Dockerfile .
# To pack a binary that is there already, take Dockerfile.binary.

# The C library of BASE must not be older than that of RUST.
ARG RUST=rust:1.95-trixie
ARG BASE=debian:trixie-slim

FROM ${RUST} AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile production --package meridian

# From here on the same as in Dockerfile.binary.
FROM ${BASE}
# Root certificates, for backups to S3.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] \
    || { apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*; }
RUN groupadd --gid 7400 meridian \
    && useradd --uid 7400 --gid 7400 --home-dir /var/lib/meridian --no-create-home --shell /usr/sbin/nologin meridian \
    && install --directory --owner meridian --group meridian --mode 700 /var/lib/meridian
COPY --from=build /src/target/production/meridian /usr/local/bin/
USER meridian
# Relative paths begin here, that of the data directory by default too.
WORKDIR /var/lib/meridian
VOLUME /var/lib/meridian
# Other nodes, Redis clients, HTTP clients.
EXPOSE 7400 6379 7000 8079
ENTRYPOINT ["meridian"]
CMD ["start"]
