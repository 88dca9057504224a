# Builds an image that contains only the binary, statically linked with musl:
#
#   docker build --tag dunlin --file configs/Dockerfile .
#   docker run --rm dunlin --version

FROM rust:1-alpine AS build
# zstd, ring and mimalloc need a C compiler.
RUN apk add --no-cache build-base
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked --bin dunlin

FROM scratch
COPY --from=build /source/target/dist/dunlin /dunlin
USER 65532:65532
# HTTP, peer data and membership.
EXPOSE 8101/tcp 7400/udp 7401/udp
HEALTHCHECK CMD ["/dunlin", "cluster", "status", "--ready"]
ENTRYPOINT ["/dunlin"]
