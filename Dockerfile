# Builds an image that runs one node. See docs/guide/containers.md.
#
#   docker build --tag dunlin .
#
# To use an existing binary instead of compiling, add `--build-context binary=DIR`, where DIR contains `dunlin`.

# The runtime image needs a C library that is at least as new as the builder's.
ARG BUILDER_IMAGE=docker.io/library/rust:1-bookworm
ARG RUNTIME_IMAGE=docker.io/library/debian:bookworm-slim

FROM ${BUILDER_IMAGE} AS build
# The Cargo profile. `release` compiles faster than `dist`, and runs slower.
ARG PROFILE=dist
WORKDIR /source
COPY . .
RUN cargo install --locked --path . --bin dunlin --profile "$PROFILE" --no-default-features \
        --root /out --target-dir /tmp/target \
    && strip --strip-debug /out/bin/dunlin \
    && rm -rf /tmp/target

FROM scratch AS binary
COPY --from=build /out/bin/dunlin /dunlin

FROM ${RUNTIME_IMAGE}
RUN install --directory --owner 65532 --group 65532 /data
COPY --from=binary /dunlin /usr/local/bin/dunlin
USER 65532:65532
# A mounted configuration file overrides these. A container can have a terminal that nobody watches, so it asks nothing.
ENV DUNLIN_DEFAULT_NODE_DATA_DIR=/data \
    DUNLIN_DEFAULT_NODE_HTTP_ADDRESS=[::]:8101 \
    DUNLIN_DEFAULT_NODE_PEER_ADDRESS=0.0.0.0:7400 \
    DUNLIN_DEFAULT_CLUSTER_AUTO_CREATE=false
VOLUME /data
# HTTP, peer data and membership.
EXPOSE 8101/tcp 7400/udp 7401/udp
HEALTHCHECK --interval=5s --start-period=1m \
    CMD dunlin cluster status --ready || dunlin cluster status --ready --url https://127.0.0.1:8101
ENTRYPOINT ["dunlin"]
CMD ["serve"]
