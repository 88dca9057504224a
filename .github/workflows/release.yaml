# Pushing a tag such as v0.1.0 publishes packages and the container image. A manual run builds and tests them without
# publishing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml

  # `just release-checks` has run the console suite, a sample of the mutations and further checks before the tag was pushed.
  slow-checks:
    strategy:
      matrix:
        run:
          - cargo build --locked --release && tests/black_box.sh console
          - cargo run --locked -p chaos -- mutants
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
      - run: ${{ matrix.run }}

  binary:
    needs: [ci, slow-checks]
    strategy:
      matrix:
        include:
          # Ubuntu 22.04 has an older C library than the image and most distributions.
          - {target: x86_64-unknown-linux-gnu, runner: ubuntu-22.04}
          - {target: aarch64-unknown-linux-gnu, runner: ubuntu-22.04-arm}
          - {target: aarch64-apple-darwin, runner: macos-15}
          - {target: x86_64-apple-darwin, runner: macos-15-intel}
    runs-on: ${{ matrix.runner }}
    env:
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the version
        if: github.ref_type == 'tag'
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install stable --profile minimal --component llvm-tools
      - run: cargo install --locked just@^1.40
      - run: cargo install --locked cargo-deb@^3.8
        if: runner.os == 'Linux'
      - run: .ci/pgo
      - run: just package target/pgo/dunlin
      - run: tests/packages.sh archive wheel
      - run: sudo tests/packages.sh deb
        if: runner.os == 'Linux'
      - uses: actions/upload-artifact@v4
        with:
          name: binary-${{ matrix.target }}
          path: target/packages/*

  image:
    needs: binary
    strategy:
      matrix:
        include:
          - {architecture: amd64, target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04}
          - {architecture: arm64, target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: binary-${{ matrix.target }}
      - name: Test the image
        run: |
          mkdir package
          tar -xzf dunlin-*.tar.gz --strip-components 1 -C package
          sudo apt-get install --yes python3-yaml
          DUNLIN_BINARY=package/bin/dunlin tests/containers.sh
      - name: Push the image of this architecture
        if: github.event_name == 'push'
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}-$ARCHITECTURE
          docker build --build-context binary=package/bin --tag "$image" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$image"

  publish:
    needs: image
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: binary-*
          merge-multiple: true
      - name: Publish the image and the release
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v}
          tags=(--tag "$image:$version") options=(--repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes)
          if [[ $version == *-* ]]; then options+=(--prerelease); else tags+=(--tag "$image:latest"); fi
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker buildx imagetools create "${tags[@]}" "$image:$version-amd64" "$image:$version-arm64"
          sha256sum dunlin* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" "${options[@]}" dunlin* SHA256SUMS
