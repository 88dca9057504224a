//! The log of injected faults: the node, kind, start and end of each.

use serde::Serialize;
use std::collections::BTreeSet;

/// A period during which a node or its links were faulty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Fault {
    pub(crate) node: String,
    pub(crate) kind: FaultKind,
    pub(crate) from_ms: u64,
    /// `None` while the fault lasts.
    pub(crate) to_ms: Option<u64>,
}

/// The kind of an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultKind {
    /// Killed with SIGKILL.
    Killed,
    /// Stopped with SIGTERM.
    Stopped,
    /// Restarted or resumed, until all nodes are ready and report each other alive.
    Returning,
    /// Paused with SIGSTOP.
    Paused,
    /// A network partition, or a link that drops everything in one direction.
    Cut,
    /// Links with added delay or limited bandwidth.
    Slow,
    /// Links that drop or duplicate datagrams.
    Lossy,
    /// CPU time limited by alternating SIGSTOP and SIGCONT.
    Throttled,
    /// Delayed fsync calls.
    SlowDisk,
    /// A failed fsync call.
    SyncFailed,
    /// A faulty wall clock.
    WrongClock,
    /// No free disk space.
    DiskFull,
    /// Corruption on disk that is not repaired yet.
    Rotten,
}

/// All faults of a run, ordered by start time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct FaultLog(pub(crate) Vec<Fault>);

impl FaultLog {
    /// Records that a fault starts on each of `nodes`.
    pub(crate) fn begin(&mut self, kind: FaultKind, at_ms: u64, nodes: Vec<String>) {
        self.0.extend(nodes.into_iter().map(|node| Fault { node, kind, from_ms: at_ms, to_ms: None }));
    }

    /// Returns the nodes that had slow links, a throttled CPU or a slow disk at any time.
    pub(crate) fn slow_nodes(&self) -> BTreeSet<&str> {
        let is_slow =
            |fault: &&Fault| matches!(fault.kind, FaultKind::Slow | FaultKind::Throttled | FaultKind::SlowDisk);
        self.0.iter().filter(is_slow).map(|fault| fault.node.as_str()).collect()
    }

    /// Ends the open faults of `kinds` on `node`, or on all nodes if it is `None`.
    pub(crate) fn end(&mut self, kinds: &[FaultKind], at_ms: u64, node: Option<&str>) {
        let ends = |fault: &&mut Fault| {
            fault.to_ms.is_none() && kinds.contains(&fault.kind) && node.is_none_or(|node| node == fault.node)
        };
        self.0.iter_mut().filter(ends).for_each(|fault| fault.to_ms = Some(at_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_ends_once_and_only_for_matching_kind_and_node() {
        let mut faults = FaultLog::default();
        faults.begin(FaultKind::Killed, 10, vec!["a".into(), "b".into()]);
        faults.end(&[FaultKind::Killed], 20, Some("a"));
        faults.end(&[FaultKind::Cut], 25, None);
        faults.end(&[FaultKind::Killed], 30, None);
        let ends: Vec<Option<u64>> = faults.0.iter().map(|fault| fault.to_ms).collect();
        assert_eq!(ends, [Some(20), Some(30)]);
        faults.begin(FaultKind::Throttled, 40, vec!["b".into()]);
        assert_eq!(faults.slow_nodes(), BTreeSet::from(["b"]));
    }
}
