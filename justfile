# Shortcuts for common commands. `just` is optional: every recipe is one line that you can run directly.

# Start a local cluster of three nodes
dev *args:
    cargo run --release -- dev {{args}}

# Run all Rust tests
test:
    cargo test --workspace

# Test the export of traces. CI only type-checks this feature, because it needs a second build
test-otlp:
    cargo test --workspace --features otlp --test integration traces

# Run every check that a change must pass
ci:
    .ci/run

# Format the code
fmt:
    cargo fmt --all

# Run clippy as CI does
lint:
    cargo clippy --workspace --all-targets --all-features -- -D warnings

# Type-check for macOS on Linux (needs `rustup target add aarch64-apple-darwin` and `pip install cargo-zigbuild ziglang`)
check-macos:
    cargo-zigbuild check --workspace --all-targets --target aarch64-apple-darwin

# Run the tests of real nodes with the portable fallbacks that macOS uses
test-portable:
    DUNLIN_PORTABLE=1 cargo test --test integration

# Simulate one cluster per seed, with faults
sim seeds="1..50":
    cargo run --release -p chaos -- sim --seeds {{seeds}}

# Simulate a power failure at every disk operation of a store
crash states="300000" seed="1":
    cargo run --release -p chaos --no-default-features -- crash --states {{states}} --seed {{seed}}

# Corrupt each byte of a small store in turn and check the reads
flips seed="1":
    cargo run --release -p chaos --no-default-features -- flips --seed {{seed}}

# Measure messages and bytes per request and per idle node in simulated clusters of 3 to 100 nodes
scaling *args:
    cargo run --release -p chaos --no-default-features -- scaling {{args}}

# Replay one simulator seed
replay seed:
    cargo run --release -p chaos -- sim --seed {{seed}}

# Check that the tests detect each deliberate bug
mutants *args:
    cargo run --release -p chaos --no-default-features -- mutants {{args}}

# Run a fault scenario against real node processes
live scenario duration="60s" seed="1":
    cargo build --release -p dunlin -p chaos && target/release/chaos live --scenario {{scenario}} --duration {{duration}} --seed {{seed}}

# Check that 99.9 % of the requests of 1,000 clients succeed while one node is down for a minute, at 3 and at 5 nodes
outage seed="1":
    cargo build --release -p dunlin -p chaos && for nodes in 3 5; do target/release/chaos live --scenario outage --nodes $nodes --connections 1000 --register-clients 64 --cut 60s --seed {{seed}} --report target/outage-$nodes.json || exit; done

# Run the live scenario `register` or `bank`, and check its history with Porcupine
porcupine scenario="register" duration="60s" seed="1":
    cargo build --release -p dunlin -p chaos && target/release/chaos live --scenario {{scenario}} --duration {{duration}} --rate 500 --seed {{seed}} --strong-history target/strong.ndjson && cargo run --manifest-path chaos/porcupine/Cargo.toml --target-dir target/porcupine -- target/strong.ndjson

# Benchmark a new local cluster and write a report to target/bench.html
bench *args:
    cargo run --profile dist -- bench --local --knee --json target/bench.json --html target/bench.html {{args}}

# Run the commands in the guides (needs root or unprivileged network namespaces)
walkthrough:
    cargo build && PATH="$PWD/target/debug:$PATH" tests/walkthrough.sh

# Build the container image, and test it alone, with Compose and with the Kubernetes settings (needs Docker or Podman)
containers:
    tests/containers.sh

# Fuzz one target of tests/fuzz/hostile (needs nightly Rust and cargo-fuzz)
fuzz target seconds="600":
    DUNLIN_FUZZ_TARGET={{target}} cargo +nightly fuzz run --fuzz-dir tests/fuzz/libfuzzer --target-dir target/fuzz --sanitizer none fuzz target/corpus/{{target}} -- -max_total_time={{seconds}}

# Test the release binary from outside: conformance, OpenAPI, Python client, console and guides (needs Python and Chromium)
black-box:
    cargo build --release && tests/black_box.sh

# Check a running node against the HTTP contract (needs pytest)
conformance url="http://127.0.0.1:8101" *args:
    python -m pytest tests/conformance --url {{url}} {{args}}

# Test the Python client (needs a build and `pip install -e 'clients/python[test]'`)
python-client *args:
    cd clients/python && python -m ruff check && python -m mypy && python -m pytest {{args}}

# Build the API documentation of the crates
doc:
    cargo doc --workspace --no-deps
