# Run it with --security-opt seccomp=packaging/seccomp.json: the default profile forbids io_uring.
FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends protobuf-compiler libprotobuf-dev
WORKDIR /source
COPY . .
# Without these directories git does not recognise the part of .git that was copied.
RUN mkdir -p .git/objects .git/refs \
    && cargo build --locked --release -p ringfence-broker -p ringfence-bench --bin ringfence --bin ringfence-bench \
    && install -Dst /out target/release/ringfence target/release/ringfence-bench

# For Compose and the Helm chart: build with --target etcd.
FROM debian:bookworm-slim AS etcd
RUN apt-get update && apt-get install -y --no-install-recommends etcd-server etcd-client && rm -r /var/lib/apt/lists/*
USER 999
ENTRYPOINT ["etcd"]

FROM debian:bookworm-slim
# For an identity provider or a bucket whose certificate comes from a public CA.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -r /var/lib/apt/lists/*
RUN useradd --system --uid 999 --user-group ringfence && install -d -m 750 -o ringfence -g ringfence /var/lib/ringfence
# Outside the volume, the broker remembers which file system that is. The container may run as another user.
RUN install -d -m 1777 /var/lib/ringfence-host
ENV XDG_STATE_HOME=/var/lib/ringfence-host
COPY --from=build /out/ /usr/bin/
COPY packaging/healthcheck /usr/bin/ringfence-healthcheck
USER 999
ENV RINGFENCE_LOG_DIRS=/var/lib/ringfence
# The listeners of a configuration file or of RINGFENCE_LISTENERS replace these.
ENV RINGFENCE_DEFAULT_LISTENERS=KAFKA://:9092,NATIVE://:9192,CONTROLLER://:9193,ADMIN://:9644
VOLUME /var/lib/ringfence
EXPOSE 9092 9192 9193 9644
HEALTHCHECK --interval=10s --timeout=5s --start-period=30m CMD ["ringfence-healthcheck"]
ENTRYPOINT ["ringfence"]
CMD ["serve"]
