# The checks that every change must pass. The nightly and release workflows also run them.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      # A fixed version, so that new lints do not fail unrelated changes.
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v4
        with: {node-version: 20}
      - uses: Swatinem/rust-cache@v2
      # The cache keeps only Cargo's files, so it would restore incomplete Python and npm packages.
      - run: rm -rf target/lint target/python target/shopping-list target/typescript
      - run: sudo apt-get update && sudo apt-get install --yes nginx haproxy prometheus
      - run: .ci/run

  # The sweeps of which `cargo test` runs a sample. They need a second, optimized build, so they run beside `.ci/run`.
  sweeps:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: DUNLIN_EXHAUSTIVE=1 cargo test --locked --profile sim -p dunlin-sim --test simulation -- --include-ignored
      - run: cargo test --locked --workspace --lib --test inputs -- --ignored
      - run: LAYOUT_SEEDS=400 cargo test --locked -p dunlin-core layouts

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --workspace

  minimum-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - name: Check with the rust-version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked --workspace --all-targets --all-features
