# Shortcuts for common commands. `just` is optional: you can run each command directly.

# Start a local cluster of three nodes
[group("run")]
dev *args:
    cargo run -- dev {{args}}

# Benchmark a new local cluster and write a report to target/bench.html
[group("run")]
bench *args:
    cargo run --release -- bench --local --json target/bench.json --html target/bench.html {{args}}

# Measure requests while a node of Dunlin or the leader of etcd fails, and draw target/failover.svg (needs etcd)
[group("run")]
failover *args:
    cargo build --release -p dunlin -p chaos && DUNLIN_BINARY="${DUNLIN_BINARY:-target/release/dunlin}" tests/bench/failover.py {{args}}

# Count instructions, allocations and system calls per request, and compare them with the baseline (needs Valgrind)
[group("run")]
costs *args:
    cargo build --profile count && DUNLIN_BINARY=target/count/dunlin tests/bench/costs.py {{args}}

# Build an archive, a .deb and a wheel in target/packages, from a given binary or the dist profile (needs cargo-deb)
[group("release")]
[no-cd]
[positional-arguments]
package *args:
    @{{quote(justfile_directory() / ".ci/package")}} "$@"

# Run every check that a release must pass, or the named groups of them. Repeat the command to resume
[group("release")]
release-checks *groups:
    .ci/release {{groups}}

# Measure the shipped binary, and rewrite the figures of the README and the benchmarks page (needs etcd, Dynomite, Valkey and Valgrind)
[group("release")]
figures:
    cargo build --locked --profile dist --no-default-features --features chaos/live -p dunlin -p chaos --bins
    DUNLIN_BINARY=target/dist/dunlin tests/bench/figures.py --tools target/dist

# Build the documentation in target/book/book, and check its links (needs mdbook, mdbook-mermaid and lychee, or micromamba)
[group("check")]
book:
    .ci/book

# Format the code, and run the linters and type checkers (needs Python and Node.js)
[group("check")]
lint:
    cargo fmt --all && cargo clippy --workspace --all-targets --all-features -- -D warnings
    .ci/lint --format

# Run the checks of the CI workflow, or the named ones (needs cargo-deny and rustup)
[group("check")]
ci *checks:
    .ci/check {{checks}}

# Type-check for macOS (needs `rustup target add aarch64-apple-darwin` and `pip install cargo-zigbuild ziglang`)
[group("check")]
check-macos:
    cargo-zigbuild check --workspace --all-targets --target aarch64-apple-darwin

# Run the Rust tests
[group("test")]
test *args:
    cargo test --workspace {{args}}

# Run the simulator's seed sweeps and crash enumerations in full
[group("test")]
sweeps *args:
    DUNLIN_EXHAUSTIVE=1 cargo test --profile sim -p dunlin-sim --test simulation -- --include-ignored {{args}}

# Test the release binary from outside: conformance, openapi, languages, python-client, typescript, clients, console, example, recipes, walkthrough (needs Python)
[group("test")]
black-box *suites:
    cargo build --release && tests/black_box.sh {{suites}}

# Test the container image, Compose and the Kubernetes settings (needs Docker or Podman)
[group("test")]
containers:
    tests/containers.sh

# Fuzz one target of tests/fuzz/hostile (needs nightly Rust and cargo-fuzz)
[group("test")]
fuzz target seconds="600":
    DUNLIN_FUZZ_TARGET={{target}} cargo +nightly fuzz run --fuzz-dir tests/fuzz/libfuzzer --target-dir target/fuzz --sanitizer none fuzz target/corpus/{{target}} -- -max_total_time={{seconds}}

# Run a command of the simulator, such as list, crash, flips or scaling
[group("chaos")]
chaos *args:
    cargo run --profile sim -p chaos --no-default-features -- {{args}}

# Simulate one cluster per seed, with faults
[group("chaos")]
sim seeds="1..50" *args: (chaos "sim --seeds" seeds args)

# Check that the tests detect each deliberate bug
[group("chaos")]
mutants *args: (chaos "mutants" args)

# Run a fault scenario against real node processes
[group("chaos")]
live scenario *args:
    cargo build --release -p dunlin -p chaos && target/release/chaos live --scenario {{scenario}} {{args}}

# Run the live scenario `register` or `bank`, and check its history with Porcupine
[group("chaos")]
porcupine scenario="register": (live scenario "--duration 60s --rate 500 --strong-history target/strong.ndjson")
    cargo run --manifest-path chaos/porcupine/Cargo.toml --target-dir target/porcupine -- target/strong.ndjson
