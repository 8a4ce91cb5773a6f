# From the repository's root: docker build -f deploy/Dockerfile -t campanile .

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY scripts/setup.sh scripts/
RUN scripts/setup.sh && apt-get update && apt-get install --yes --no-install-recommends python3
COPY . .
# The cache mounts keep RocksDB and the dependencies between builds.
RUN --mount=type=cache,target=/root/.cache/campanile \
    --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    make build && install --strip target/release/campanile /usr/local/bin/ \
    && python3 scripts/notices.py >/THIRD-PARTY-NOTICES

FROM debian:bookworm-slim
# The health check needs curl.
# A new volume takes its owner from the directory that it is mounted on.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/campanile --shell /usr/sbin/nologin campanile \
    && install -d -m 750 -o campanile -g campanile /etc/campanile /var/lib/campanile
COPY --from=build /usr/local/bin/campanile /usr/local/bin/
COPY deploy/healthcheck.sh /usr/local/bin/campanile-healthcheck
COPY LICENSE /usr/share/doc/campanile/copyright
COPY --from=build /THIRD-PARTY-NOTICES /usr/share/doc/campanile/
USER 10001:10001
EXPOSE 7701 7801
VOLUME /var/lib/campanile
HEALTHCHECK --interval=10s --timeout=10s --start-period=600s --retries=6 CMD ["campanile-healthcheck"]
ENTRYPOINT ["campanile"]
CMD ["serve", "--config", "/etc/campanile/campanile.toml"]
