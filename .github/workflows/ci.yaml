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
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      checks: ${{ steps.list.outputs.checks }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          checks=$(.ci/check --list | jq -Rnc '[inputs]')
          echo "checks=$checks" >> "$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.check }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        check: ${{ fromJSON(needs.list.outputs.checks) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      CHECK: ${{ matrix.check }}
      # A fixed version, so that new lints do not fail unrelated changes.
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v4
        if: matrix.check == 'run'
        with: {node-version: 20}
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.check }}
      # The cache keeps only Cargo's files, so it would restore incomplete Python and npm packages.
      - run: rm -rf target/lint target/python target/shopping-list target/typescript
      - run: sudo apt-get update && sudo apt-get install --yes nginx haproxy prometheus
        if: matrix.check == 'run'
      - run: cargo install --locked cargo-deny
        if: matrix.check == 'dependencies'
      - run: .ci/check "$CHECK"
