//! Builds strace commands that inject faults, and counts a node's system calls in a dry run.

use super::load;
use super::node::{Node, Started};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// System calls that modify files. A given build may not use all of them.
pub(super) const CALLS: &[&str] =
    &["write", "pwrite64", "pwritev2", "fdatasync", "fsync", "rename", "renameat2", "unlink", "ftruncate", "fallocate"];

/// A fault injected into a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The call fails with EIO and has no effect.
    Error,
    /// The process receives SIGKILL during the call.
    Kill,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::Error => "EIO",
            Fault::Kill => "SIGKILL",
        })
    }
}

/// Returns the strace command that traces `call` to the file `trace` and injects `fault` into its nth call in a thread.
pub(super) fn tracer(call: &str, fault: Option<(Fault, u64)>, trace: &Path) -> Vec<String> {
    // Do not add --seccomp-bpf: with it, strace 6.1 can send the signal only at the first call.
    let mut words: Vec<String> = ["strace", "-f", "-qq", "-o"].map(str::to_owned).to_vec();
    words.push(trace.display().to_string());
    words.push(format!("--trace={call}"));
    match fault {
        Some((Fault::Error, nth)) => words.push(format!("--inject={call}:error=EIO:when={nth}")),
        Some((Fault::Kill, nth)) => words.push(format!("--inject={call}:signal=SIGKILL:when={nth}")),
        None => {}
    }
    words
}

/// Starts a node, runs a load without faults and returns how often the busiest thread made each system call.
pub(super) async fn count_syscalls(
    binary: &Path,
    home: &Path,
    flags: &[&str],
    longest: Duration,
) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut node = Node::create(binary, home, flags)?;
    let trace = home.join("trace");
    match node.start(&tracer(&CALLS.join(","), None, &trace)).await? {
        Started::Ready => {}
        Started::Exited(status) => {
            return Err(format!(
                "the node exited under strace ({status}); check the ptrace permission\n{}",
                node.log_text()
            ));
        }
    }
    load::run(&mut node, 0, longest).await?;
    node.kill().await?;
    let text = std::fs::read_to_string(&trace).map_err(|error| format!("{}: {error}", trace.display()))?;
    Ok(count(&text))
}

/// Returns the highest per-thread count of each call, because strace counts injection points per thread.
fn count(trace: &str) -> BTreeMap<&'static str, u64> {
    let mut by_thread: BTreeMap<(&str, &'static str), u64> = BTreeMap::new();
    for line in trace.lines() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let called = rest.trim_start().split_once('(').map(|(call, _)| call);
        if let Some(call) = CALLS.iter().find(|call| Some(**call) == called) {
            *by_thread.entry((thread, call)).or_default() += 1;
        }
    }
    let mut most: BTreeMap<&'static str, u64> = BTreeMap::new();
    for ((_, call), count) in by_thread {
        let entry = most.entry(call).or_default();
        *entry = count.max(*entry);
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_taken_from_busiest_thread() {
        let trace = "7 fdatasync(3) = 0\n8 fdatasync(3 <unfinished ...>\n8 <... fdatasync resumed>) = 0\n8  fdatasync(3) = 0\n\
                     7 rename(\"a\", \"b\") = 0\n7 +++ killed by SIGKILL +++\n";
        assert_eq!(count(trace), BTreeMap::from([("fdatasync", 2), ("rename", 1)]));
    }

    #[test]
    fn strace_command_names_call_fault_and_index() {
        let words = tracer("fsync", Some((Fault::Error, 7)), Path::new("t")).join(" ");
        assert!(words.ends_with("-o t --trace=fsync --inject=fsync:error=EIO:when=7"), "{words}");
    }
}
