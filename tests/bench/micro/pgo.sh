#!/bin/sh
# Builds target/pgo/dunlin with profile-guided optimization (see docs/guide/benchmarking.md).
# Needs an llvm-profdata that matches rustc's LLVM: run `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -eu
cd "$(dirname "$0")/../../.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
if ! command -v "$profdata" >/dev/null; then
    echo "$profdata is missing: run 'rustup component add llvm-tools', or set LLVM_PROFDATA" >&2
    exit 2
fi
out=$PWD/target/pgo
built=$out/$host/dist/dunlin

# --target keeps RUSTFLAGS from applying to build scripts and procedural macros.
build() {
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --profile dist -p dunlin --target "$host" --target-dir "$out"
}

rm -f "$out/dunlin"
build "-Cprofile-generate=$out/counts"
rm -rf "$out/counts"
# Code that does not run here is optimized as cold, so also run scans, deletes, contexts, large values and compaction.
"$built" bench --local 3 --workload put,get,a,e,f --keys 50000 --duration 4 --warm-up 0 --verify
DUNLIN_STORAGE_SEGMENT_BYTES=8MiB "$built" bench --local 4 --keys 5000 --value-size 100..8000 --duration 8 --warm-up 0 \
    --mix read=40,update=40,insert=5,read-modify-write=10,delete=5
"$profdata" merge --output "$out/dunlin.profdata" "$out/counts"

build "-Cprofile-use=$out/dunlin.profdata"
cp "$built" "$out/dunlin"
echo "$out/dunlin"
