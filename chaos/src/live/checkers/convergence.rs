//! Convergence checker: compares the clocks and data hashes of all replicas of each partition.

use crate::live::cluster::probe::{Probe, ReplicaSummary};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time within which replicas must be equal after the last fault (convergence guarantee).
pub(crate) const CONVERGENCE_LIMIT: Duration = Duration::from_secs(60);

/// Longer than the 200 ms for which a node caches its status, so the second of two polls sees fresh data.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Number of differing partitions that are reported in detail.
const MAX_REPORTED_DIFFERENCES: usize = 5;

/// The result of a successful convergence check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Converged {
    /// Milliseconds from the start of the check to the first poll that found all replicas equal.
    pub(crate) ms: u64,
    pub(crate) partitions: usize,
    /// Number of distinct keys in the cluster.
    pub(crate) keys: u64,
}

/// Waits until two consecutive polls find all replicas equal. On timeout, the error lists the differences.
pub(crate) async fn wait_for_convergence(probe: &Probe, names: &[String]) -> Result<Converged, String> {
    let begun = Instant::now();
    let mut first: Option<Converged> = None;
    loop {
        let found = poll_replicas(probe, names).await;
        match (found, first) {
            // The first poll may have seen a cached status from before the last writes.
            (Ok((partitions, keys)), Some(first)) => return Ok(Converged { partitions, keys, ..first }),
            (Ok((partitions, keys)), None) => {
                first = Some(Converged { ms: begun.elapsed().as_millis() as u64, partitions, keys });
            }
            (Err(difference), _) if begun.elapsed() >= CONVERGENCE_LIMIT => {
                return Err(format!("replicas still differ after {} s: {difference}", CONVERGENCE_LIMIT.as_secs()));
            }
            (Err(_), _) => first = None,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn poll_replicas(probe: &Probe, names: &[String]) -> Result<(usize, u64), String> {
    let rows = probe.ring(0).await?;
    let mut replicas_by_node = BTreeMap::new();
    for (node, name) in names.iter().enumerate() {
        let summaries = probe.partitions(node).await.map_err(|error| format!("{name}: {error}"))?;
        replicas_by_node
            .insert(name.clone(), summaries.into_iter().map(|replica| (replica.partition, replica)).collect());
    }
    compare(&rows, &replicas_by_node)
}

/// Returns the number of partitions and keys if all replicas of each partition are equal and complete.
fn compare(
    rows: &BTreeMap<u32, Vec<String>>,
    replicas_by_node: &BTreeMap<String, BTreeMap<u32, ReplicaSummary>>,
) -> Result<(usize, u64), String> {
    let mut differences = Vec::new();
    let mut keys = 0;
    for (partition, primaries) in rows {
        let summaries: Vec<Option<&ReplicaSummary>> =
            primaries.iter().map(|name| replicas_by_node.get(name)?.get(partition)).collect();
        match summaries.first().copied().flatten() {
            Some(one) if summaries.iter().all(|other| *other == Some(one)) && one.complete => keys += one.keys,
            _ => differences.push(difference(*partition, primaries, &summaries)),
        }
    }
    if rows.is_empty() {
        return Err("the ring has no partitions".into());
    }
    if differences.is_empty() {
        return Ok((rows.len(), keys));
    }
    let message = differences.iter().take(MAX_REPORTED_DIFFERENCES).cloned().collect::<Vec<_>>().join("; ");
    Err(format!("{} of {} partitions: {message}", differences.len(), rows.len()))
}

fn difference(partition: u32, primaries: &[String], summaries: &[Option<&ReplicaSummary>]) -> String {
    let one = |(name, summaries): (&String, &Option<&ReplicaSummary>)| match summaries {
        None => format!("{name} does not report it"),
        Some(summaries) => {
            let ReplicaSummary { clock, data, keys, complete, .. } = summaries;
            format!("{name} clock {clock} data {data} keys {keys}{}", if *complete { "" } else { " incomplete" })
        }
    };
    format!("partition {partition}: {}", primaries.iter().zip(summaries).map(one).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(clock: &str, data: &str) -> ReplicaSummary {
        ReplicaSummary { partition: 4, clock: clock.into(), data: data.into(), complete: true, keys: 2 }
    }

    fn compared(one: Option<ReplicaSummary>, other: Option<ReplicaSummary>) -> Result<(usize, u64), String> {
        let rows = BTreeMap::from([(4, vec!["a".to_string(), "b".to_string()])]);
        let summaries = |replica: Option<ReplicaSummary>| replica.into_iter().map(|replica| (4, replica)).collect();
        compare(&rows, &BTreeMap::from([("a".into(), summaries(one)), ("b".into(), summaries(other))]))
    }

    #[test]
    fn keys_of_equal_replicas_are_counted_once() {
        assert_eq!(compared(Some(replica("c", "d")), Some(replica("c", "d"))), Ok((1, 2)));
    }

    #[test]
    fn any_difference_between_replicas_is_detected() {
        let good = || Some(replica("c", "d"));
        assert!(compared(good(), Some(replica("x", "d"))).unwrap_err().contains("partition 4"));
        assert!(compared(good(), Some(replica("c", "x"))).is_err());
        assert!(compared(good(), None).is_err());
        assert!(compared(None, None).is_err());
        let incomplete = || Some(ReplicaSummary { complete: false, ..replica("c", "d") });
        assert!(compared(incomplete(), incomplete()).is_err());
        assert!(compare(&BTreeMap::new(), &BTreeMap::new()).is_err());
    }
}
