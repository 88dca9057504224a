//! Runs the fuzz target named by `DUNLIN_FUZZ_TARGET` under libFuzzer.

#![no_main]

use hostile::{TARGETS, Target};
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("DUNLIN_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        let names: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
        panic!("set DUNLIN_FUZZ_TARGET to one of: {}", names.join(", "))
    })
});

/// Writes the seeds to `target/corpus/<name>` in the working directory, before libFuzzer reads its corpus.
fn write_seeds() -> io::Result<()> {
    let corpus = Path::new("target/corpus").join(TARGET.name);
    fs::create_dir_all(&corpus)?;
    (TARGET.seeds)().into_iter().try_for_each(|(name, bytes)| fs::write(corpus.join(name), bytes))
}

libfuzzer_sys::fuzz_target!(init: write_seeds().expect("cannot write the seeds"), |bytes: &[u8]| (TARGET.check)(bytes));
