//! Measures round-trip times, and ranks nodes and zones by them.

use super::connection::Client;
use super::request::Request;
use hyper::Method;
use std::time::{Duration, Instant};

/// Differences in round-trip time up to this are noise, or too small to be worth an uneven load.
const TOLERANCE: Duration = Duration::from_millis(5);

/// A node counts as far only if all samples of this period are slow, because a busy machine delays some of them.
const SAMPLING_TIME: Duration = Duration::from_millis(100);

/// The minimum number of samples of a far node. The first one includes the handshake.
const MIN_SAMPLES: usize = 2;

/// Returns the lowest round-trip time of a node, starting from the lowest of earlier measurements.
pub(super) async fn measure(client: &Client, node: usize, mut lowest: Duration, timeout: Duration) -> Duration {
    let started = Instant::now();
    let mut samples = 0;
    while lowest > TOLERANCE && (samples < MIN_SAMPLES || started.elapsed() < SAMPLING_TIME) {
        let sent_at = Instant::now();
        if client.send_within(Request::raw(Method::GET, "/livez").at(node), timeout).await.is_err() {
            break;
        }
        lowest = lowest.min(sent_at.elapsed());
        samples += 1;
    }
    lowest
}

/// The ranks of a client's nodes, by node index. Lower ranks are tried first.
#[derive(Debug)]
pub(super) struct Proximity {
    /// The zones in order of preference.
    zones: Vec<String>,
    zone_ranks: Vec<usize>,
    distance_ranks: Vec<usize>,
}

impl Proximity {
    /// Ranks nodes, given as their round-trip time and their zone if it is known.
    ///
    /// The zones of `before` keep their order, because a change of zone would end read-your-writes. New zones follow
    /// by distance, and then in the order of `nodes`.
    pub(super) fn new(nodes: &[(Duration, Option<&String>)], before: Option<&Proximity>) -> Proximity {
        let mut thresholds: Vec<Duration> = nodes.iter().map(|(round_trip, _)| *round_trip).collect();
        thresholds.sort_unstable();
        thresholds.dedup_by(|next, nearest| *next - *nearest <= *nearest / 2 + TOLERANCE);
        let distance_rank = |(round_trip, _): &(Duration, _)| thresholds.partition_point(|time| time <= round_trip);
        let mut by_distance = nodes.to_vec();
        by_distance.sort_by_key(distance_rank);
        let mut zones = before.map(|before| before.zones.clone()).unwrap_or_default();
        for zone in by_distance.into_iter().filter_map(|(_, zone)| zone) {
            if !zones.contains(zone) {
                zones.push(zone.clone());
            }
        }
        let zone_rank = |zone| zones.iter().position(|known| Some(known) == zone).unwrap_or(usize::MAX);
        let zone_ranks = nodes.iter().map(|(_, zone)| zone_rank(*zone)).collect();
        Proximity { zone_ranks, distance_ranks: nodes.iter().map(distance_rank).collect(), zones }
    }

    pub(super) fn zone_rank(&self, node: usize) -> usize {
        self.zone_ranks.get(node).copied().unwrap_or(usize::MAX)
    }

    /// Equally near nodes have the same rank.
    pub(super) fn distance_rank(&self, node: usize) -> usize {
        self.distance_ranks.get(node).copied().unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noise_is_ignored_and_zones_keep_their_order() {
        let zones = ["far", "far", "east", "west"].map(String::from);
        let rank = |times_ms: [u64; 4], before| {
            let nodes = times_ms.map(Duration::from_millis).into_iter().zip(zones.iter().map(Some));
            Proximity::new(&Vec::from_iter(nodes.chain([(Duration::MAX, None)])), before)
        };
        let first = rank([60, 75, 4, 0], None);
        assert_eq!(first.distance_ranks, [2, 2, 1, 1, 3]);
        assert_eq!(first.zone_ranks, [2, 2, 0, 1, usize::MAX]);
        assert_eq!(rank([0, 0, 60, 0], Some(&first)).zone_ranks, first.zone_ranks);
    }
}
