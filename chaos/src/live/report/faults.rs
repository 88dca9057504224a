//! Which node suffered what, from when to when.

use serde::Serialize;
use std::collections::BTreeSet;

/// A stretch of time in which a node, or its links, were not as they should be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Fault {
    pub(crate) node: String,
    pub(crate) kind: FaultKind,
    pub(crate) from_ms: u64,
    /// None as long as it lasts.
    pub(crate) to_ms: Option<u64>,
}

/// What was wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultKind {
    /// SIGKILL.
    Killed,
    /// SIGTERM.
    Stopped,
    /// Started again, and not everybody is ready and sees everybody.
    Returning,
    /// SIGSTOP.
    Paused,
    /// No link to the other side, or a link that carries nothing one way.
    Cut,
    /// Links that delay, or carry little.
    Slow,
    /// Links that lose or double.
    Lossy,
    /// SIGSTOP and SIGCONT in turn: little processor time.
    Throttled,
    /// Syncs that take long.
    SlowDisk,
    /// A sync that failed.
    SyncFailed,
    /// A wall clock that is wrong.
    WrongClock,
    /// No space on its disk.
    DiskFull,
    /// Bytes on its disk have changed, and are not repaired.
    Rotten,
}

/// All of a run, in the order in which they began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct FaultLog(pub(crate) Vec<Fault>);

impl FaultLog {
    /// It begins at these nodes.
    pub(crate) fn begin(&mut self, kind: FaultKind, at_ms: u64, nodes: Vec<String>) {
        self.0.extend(nodes.into_iter().map(|node| Fault { node, kind, from_ms: at_ms, to_ms: None }));
    }

    /// Who was or is slow.
    pub(crate) fn slow_nodes(&self) -> BTreeSet<&str> {
        let is_slow =
            |fault: &&Fault| matches!(fault.kind, FaultKind::Slow | FaultKind::Throttled | FaultKind::SlowDisk);
        self.0.iter().filter(is_slow).map(|fault| fault.node.as_str()).collect()
    }

    /// Faults of these kinds are over, at the node or everywhere.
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
    fn a_fault_ends_once_and_where_it_is_mended() {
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
