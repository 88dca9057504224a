//! A model of a one-way link between two nodes, with loss, duplication, delay, jitter and limited bandwidth.

use dunlin_model::base::Random;
use std::fmt;
use std::time::{Duration, Instant};

/// Longest queueing delay on a link with limited bandwidth, like a typical router buffer. Beyond it datagrams are
/// dropped.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(200);

/// Largest UDP payload on Ethernet. Larger datagrams, such as the nodes' MTU probes, are dropped.
const MAX_DATAGRAM_BYTES: usize = 1_472;

/// The faults of a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Link {
    /// Probability that a datagram is dropped.
    pub(crate) loss: f64,
    /// Probability that a datagram is delivered twice.
    pub(crate) duplication: f64,
    /// Delay added to every datagram.
    pub(crate) delay: Duration,
    /// Upper bound of an additional random delay, which reorders datagrams.
    pub(crate) jitter: Duration,
    /// Bandwidth limit, or `None` for no limit.
    pub(crate) bytes_per_second: Option<u64>,
}

impl Link {
    /// A link without faults.
    pub(crate) const HEALTHY: Link =
        Link { loss: 0.0, duplication: 0.0, delay: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: None };

    /// A link that drops every datagram.
    pub(crate) const CUT: Link = Link { loss: 1.0, ..Link::HEALTHY };
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Link { loss: lost, duplication: doubled, delay: late, jitter: scattered, bytes_per_second } = self;
        let parts = [
            (*lost > 0.0).then(|| format!("{:.0} % lost", lost * 100.0)),
            (*doubled > 0.0).then(|| format!("{:.0} % duplicated", doubled * 100.0)),
            (!late.is_zero()).then(|| format!("{} ms delay", late.as_millis())),
            (!scattered.is_zero()).then(|| format!("{} ms jitter", scattered.as_millis())),
            bytes_per_second.map(|bytes| format!("{} KiB/s", bytes >> 10)),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        f.write_str(&if parts.is_empty() { "healthy".into() } else { parts.join(", ") })
    }
}

/// A link and the state of its queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkState {
    link: Link,
    /// When the last queued datagram will have been transmitted.
    free_at: Instant,
}

/// The delivery delays of a datagram and of its duplicate. `None` means no delivery.
pub(crate) type Arrivals = [Option<Duration>; 2];

impl LinkState {
    /// Creates a link with an empty queue.
    pub(crate) fn new(link: Link) -> LinkState {
        LinkState { link, free_at: Instant::now() }
    }

    /// Decides whether and when a datagram of length `bytes`, sent at `now`, is delivered.
    pub(crate) fn send(&mut self, bytes: usize, now: Instant, random: &mut Random) -> Arrivals {
        let Link { loss: lost, duplication: doubled, delay: late, jitter: scattered, bytes_per_second } = self.link;
        if bytes > MAX_DATAGRAM_BYTES || random.chance(lost) {
            return [None; 2];
        }
        let waits = match bytes_per_second {
            None => Duration::ZERO,
            Some(rate) => {
                let begins = self.free_at.max(now);
                if begins - now > MAX_QUEUE_DELAY {
                    return [None; 2];
                }
                self.free_at = begins + Duration::from_secs_f64(bytes as f64 / rate as f64);
                self.free_at - now
            }
        };
        let mut arrives = || Some(waits + late + scattered.mul_f64(random.unit()));
        let first = arrives();
        let second = arrives();
        [first, second.filter(|_| random.chance(doubled))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `count` datagrams of 1,000 bytes, one per millisecond.
    fn sent(link: Link, count: u64) -> Vec<Arrivals> {
        let (mut link_state, mut random, begun) = (LinkState::new(link), Random::from_seed(1), Instant::now());
        (0..count).map(|at| link_state.send(1_000, begun + Duration::from_millis(at), &mut random)).collect()
    }

    #[test]
    fn loss_and_duplication_match_their_probabilities() {
        let lost =
            sent(Link { loss: 0.1, ..Link::HEALTHY }, 1_000).iter().filter(|arrivals| arrivals[0].is_none()).count();
        let twice =
            sent(Link { duplication: 0.1, ..Link::HEALTHY }, 1_000).iter().filter(|all| all[1].is_some()).count();
        assert!((50..200).contains(&lost) && (50..200).contains(&twice), "{lost} lost, {twice} duplicated");
        assert!(sent(Link::HEALTHY, 100).iter().all(|arrivals| *arrivals == [Some(Duration::ZERO), None]));
        assert!(sent(Link::CUT, 100).iter().all(|arrivals| *arrivals == [None; 2]));
    }

    #[test]
    fn jitter_reorders_datagrams_but_delay_does_not() {
        let overtaken = |link| {
            let arrives =
                |(at, arrivals): (usize, &Arrivals)| arrivals[0].map(|after| after.as_micros() + at as u128 * 1_000);
            let times: Vec<u128> = sent(link, 100).iter().enumerate().filter_map(arrives).collect();
            times.windows(2).filter(|pair| pair[0] > pair[1]).count()
        };
        let late = Duration::from_millis(20);
        assert!(overtaken(Link { jitter: late, ..Link::HEALTHY }) > 10);
        assert_eq!(overtaken(Link { delay: late, ..Link::HEALTHY }), 0);
    }

    #[test]
    fn bandwidth_limit_queues_then_drops() {
        // The load is 1,000,000 bytes per second, twice the limit.
        let all = sent(Link { bytes_per_second: Some(500_000), ..Link::HEALTHY }, 1_000);
        let arrived: Vec<Duration> = all.iter().filter_map(|arrivals| arrivals[0]).collect();
        assert!((500..=605).contains(&arrived.len()), "{}", arrived.len());
        assert!(arrived.iter().all(|after| *after <= MAX_QUEUE_DELAY + Duration::from_millis(3)));
    }

    #[test]
    fn link_display_lists_its_faults() {
        assert_eq!((Link::HEALTHY.to_string(), Link::CUT.to_string()), ("healthy".into(), "100 % lost".into()));
        let bad = Link { duplication: 0.02, bytes_per_second: Some(1 << 20), ..Link::HEALTHY };
        assert_eq!(bad.to_string(), "2 % duplicated, 1024 KiB/s");
    }

    #[test]
    fn datagram_above_ethernet_mtu_is_dropped() {
        let sent = |bytes| LinkState::new(Link::HEALTHY).send(bytes, Instant::now(), &mut Random::from_seed(1))[0];
        assert_eq!((sent(1_472), sent(1_473)), (Some(Duration::ZERO), None));
    }
}
