//! Counts the instructions of a process with valgrind's cachegrind tool.

use micro::Case;
use std::fs;
use std::io::ErrorKind;
use std::process::{Command, Output};

/// Number of operations in the shorter run: enough to complete all lazy initialization.
const FEW: u32 = 4;

/// Returns the instructions per operation, averaged over [`Case::rounds`] operations.
pub(crate) fn instructions(case: &Case) -> Result<u64, String> {
    let few = instructions_of_run(case, FEW)?;
    let many = instructions_of_run(case, FEW + case.rounds)?;
    let rounds = u64::from(case.rounds);
    Ok((many.saturating_sub(few) + rounds / 2) / rounds)
}

/// Returns valgrind's version. Fails if valgrind is not installed.
pub(crate) fn version() -> Result<String, String> {
    let output = output_of(Command::new("valgrind").arg("--version"))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn instructions_of_run(case: &Case, operations: u32) -> Result<u64, String> {
    let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let (counted, program) = (directory.path().join("counted"), std::env::current_exe());
    let mut command = Command::new("valgrind");
    command
        .args(["--quiet", "--tool=cachegrind", "--cache-sim=no", "--branch-sim=no"])
        .arg(format!("--cachegrind-out-file={}", counted.display()))
        .arg(program.map_err(|error| format!("cannot locate this executable: {error}"))?)
        .args([&case.label(), "--operations", &operations.to_string()]);
    output_of(&mut command)?;
    let text = fs::read_to_string(&counted).map_err(|error| format!("cannot read valgrind's output: {error}"))?;
    let summary = text.lines().find_map(|line| line.strip_prefix("summary:"));
    let total = summary.and_then(|total| total.trim().parse().ok());
    total.ok_or_else(|| "valgrind's output has no numeric summary line; its format may have changed".to_owned())
}

fn output_of(command: &mut Command) -> Result<Output, String> {
    let output = command.output().map_err(|error| match error.kind() {
        ErrorKind::NotFound => "valgrind is not installed; on Debian and Ubuntu: apt-get install valgrind".to_owned(),
        _ => format!("cannot start valgrind: {error}"),
    })?;
    let said = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(output) } else { Err(format!("valgrind failed ({}): {}", output.status, said())) }
}
