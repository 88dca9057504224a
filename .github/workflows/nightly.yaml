# The checks that take too long for every change. Each run uses new seeds, and a rerun repeats them.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  # A million seeds for each run.
  SEED: ${{ github.run_number }}000000
  # Release 0.4.0, the last one without the newest cluster version.
  PREVIOUS_RELEASE: b66ce46b2375999e5e837d1111ab78030ae042f1

jobs:
  # A new security advisory can fail these checks without any change.
  ci:
    uses: ./.github/workflows/ci.yaml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    outputs:
      scenarios: ${{ steps.list.outputs.scenarios }}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - name: Build the previous release, for the upgrade tests
        run: |
          git checkout --detach "$PREVIOUS_RELEASE"
          cargo build --locked --release --bin dunlin
          cp target/release/dunlin target/release/dunlin-old
          git checkout --detach "$GITHUB_SHA"
      - run: cargo build --locked --release --workspace --bins
      - name: List the live scenarios
        id: list
        run: |
          scenarios=$(target/release/chaos list | jq -Rnce '[inputs | scan("^live ([^:]+):")[]] | select(length > 0)')
          echo "scenarios=$scenarios" >> "$GITHUB_OUTPUT"
      # An archive preserves the permission to execute.
      - run: tar -cf binaries.tar target/release/{dunlin,dunlin-old,chaos}
      - uses: actions/upload-artifact@v4
        with: {name: binaries, path: binaries.tar, retention-days: 7}

  live:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        scenario: ${{ fromJSON(needs.build.outputs.scenarios) }}
        settings: [test]
        include:
          - {scenario: soak, settings: shipped}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.settings == 'shipped' && 100 || 45 }}
    env:
      SCENARIO: ${{ matrix.scenario }}
      # The soak test needs at least twelve rounds to detect a leak. The shipped buffers take longer to fill.
      DURATION: ${{ matrix.settings == 'shipped' && '1h' || matrix.scenario == 'soak' && '30m' || '60s' }}
      SETTINGS: ${{ matrix.settings == 'shipped' && '--shipped-settings' || '' }}
    steps:
      - uses: actions/download-artifact@v4
        with: {name: binaries}
      - run: tar -xf binaries.tar && sudo apt-get update && sudo apt-get install --yes strace haproxy
      # Some scenarios need root to mount a file system or to attach strace. A skipped scenario fails the job.
      - name: Run the scenario
        run: |
          mkdir run
          trap 'sudo chown --recursive "$USER" run' EXIT
          sudo TMPDIR="$PWD/run" target/release/chaos live --scenario "$SCENARIO" --duration "$DURATION" --seed "$SEED" \
            ${SETTINGS:+"$SETTINGS"} --old-binary target/release/dunlin-old --report run/report.json --html run/report.html
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: live-${{ matrix.scenario }}-${{ matrix.settings }}
          path: |
            run
            !run/**/data/**

  suite:
    name: ${{ matrix.name }}
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          # Unlike the release build, the `sim` profile has assertions.
          - name: simulation
            run: cargo run --locked --profile sim -p chaos --no-default-features -- sim --seeds "$SEED..$((SEED + 10000))" --jobs "$(nproc)" --keep-going
          - name: takeovers
            run: cargo run --locked --profile sim -p chaos --no-default-features -- sim --takeover --seeds "$SEED..$((SEED + 10000))" --jobs "$(nproc)" --keep-going
          - name: ranges
            run: cargo run --locked --profile sim -p chaos --no-default-features -- sim --ranges --seeds "$SEED..$((SEED + 10000))" --jobs "$(nproc)" --keep-going
          - name: schemas
            run: cargo run --locked --profile sim -p chaos --no-default-features -- sim --schemas --seeds "$SEED..$((SEED + 5000))" --jobs "$(nproc)" --keep-going
          - name: restore-points
            run: cargo run --locked --profile sim -p chaos --no-default-features -- sim --restore-points --seeds "$SEED..$((SEED + 5000))" --jobs "$(nproc)" --keep-going
          - name: scaling
            run: target/release/chaos scaling
          - name: storage
            run: target/release/chaos crash --seed "$SEED" && target/release/chaos flips --seed "$SEED"
          - name: mutations
            run: cargo run --locked -p chaos -- mutants
          - name: placement
            run: DUNLIN_EXHAUSTIVE=1 DUNLIN_PLACEMENT_SEEDS=30 cargo test --locked --profile sim -p dunlin-sim placement -- --include-ignored
          - name: model
            run: python3 chaos/model/forced_recovery.py
          - name: porcupine
            run: |
              for scenario in register bank; do
                target/release/chaos live --scenario $scenario --duration 60s --rate 500 --seed "$SEED" \
                  --strong-history target/$scenario.ndjson
                cargo run --release --manifest-path chaos/porcupine/Cargo.toml -- target/$scenario.ndjson
              done
          - name: otlp
            run: |
              cargo test --locked --workspace --features otlp --test integration traces
              DUNLIN_BINARY=$PWD/target/debug/dunlin tests/black_box.sh traces
          - name: upgrade
            run: DUNLIN_OLD_BINARY=target/release/dunlin-old tests/black_box.sh upgrade
          - name: book
            run: .ci/book
          - name: black-box
            # The walkthrough needs unprivileged user namespaces.
            run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 && tests/black_box.sh
    runs-on: ubuntu-24.04
    # The mutations rebuild the core once for each patch.
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {name: binaries}
      - run: tar -xf binaries.tar && rm binaries.tar
      - run: sudo apt-get update && sudo apt-get install --yes nginx haproxy prometheus
        if: matrix.name == 'black-box'
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.name == 'black-box' || matrix.name == 'book'
      - run: ${{ matrix.run }}
      - uses: actions/upload-artifact@v4
        if: failure() && matrix.name == 'porcupine'
        with: {name: histories, path: target/*.ndjson}

  crosses:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        part: [import-, export-, backup-, restore_in_place-, restore_elsewhere-, prefix_deletion-, conversion-, growing-, filling-, test_limits]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    env:
      DUNLIN_CROSSES: all
      PYTEST_ADDOPTS: -k ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {name: binaries}
      - run: tar -xf binaries.tar && rm binaries.tar
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 && tests/black_box.sh crosses

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install nightly --profile minimal && cargo install --locked cargo-fuzz
      - name: Fuzz each target for five minutes
        run: |
          targets=$(grep -rhoP 'pub const \K\w+(?=: Target\b)' tests/fuzz/hostile/src)
          status=0
          for target in ${targets,,}; do
            DUNLIN_FUZZ_TARGET=$target cargo +nightly fuzz run --fuzz-dir tests/fuzz/libfuzzer --sanitizer none \
              fuzz "target/corpus/$target" -- -max_total_time=300 || { echo "::error::$target failed"; status=1; }
          done
          exit $status
      - uses: actions/upload-artifact@v4
        if: failure()
        with: {name: fuzz, path: tests/fuzz/libfuzzer/artifacts}
