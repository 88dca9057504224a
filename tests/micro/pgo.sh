#!/bin/sh
# Builds target/profiled/dunlin by a profile of its own work (docs/benchmarks.md, "A build by a profile").
# Needs the llvm-profdata of the compiler's LLVM: `rustup component add llvm-tools`, or name one in LLVM_PROFDATA.
set -eu
cd "$(dirname "$0")/../.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
if ! command -v "$profdata" >/dev/null; then
    echo "$profdata is missing: run 'rustup component add llvm-tools', or name another in LLVM_PROFDATA" >&2
    exit 2
fi
out=$PWD/target/profiled
built=$out/$host/dist/dunlin

# With --target the flags reach neither build scripts nor macros.
build() {
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --profile dist -p dunlin --target "$host" --target-dir "$out"
}

rm -f "$out/dunlin"
build "-Cprofile-generate=$out/counts"
rm -rf "$out/counts"
# What never runs here is laid out as seldom: so scans, deletes, tokens, long values and compaction run, too.
"$built" bench --local 3 --workload put,get,a,e,f --keys 50000 --duration 4 --warm-up 0 --verify
DUNLIN_STORAGE_SEGMENT_BYTES=8MiB "$built" bench --local 4 --keys 5000 --value-size 100..8000 --duration 8 --warm-up 0 \
    --mix read=40,update=40,insert=5,read-modify-write=10,delete=5
"$profdata" merge --output "$out/dunlin.profdata" "$out/counts"

build "-Cprofile-use=$out/dunlin.profdata"
cp "$built" "$out/dunlin"
echo "$out/dunlin"
