//! One direction between two nodes: what becomes of the datagrams on it.

use dunlin::base::Random;
use std::fmt;
use std::time::{Duration, Instant};

/// How much a link with a limit holds back before it drops what comes, in time: a router's usual buffer.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(200);

/// What Ethernet carries of UDP. Nodes probe for more, and find it on loopback in the scenarios without links.
const MAX_DATAGRAM_BYTES: usize = 1_472;

/// What a link does to datagrams.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Link {
    /// The share that does not arrive.
    pub(crate) loss: f64,
    /// The share that arrives twice.
    pub(crate) duplication: f64,
    /// How much later all arrive.
    pub(crate) delay: Duration,
    /// How much later still one may arrive, by chance: they overtake one another.
    pub(crate) jitter: Duration,
    /// Bytes carried in a second. None: as many as are sent.
    pub(crate) bytes_per_second: Option<u64>,
}

impl Link {
    /// Everything arrives.
    pub(crate) const HEALTHY: Link =
        Link { loss: 0.0, duplication: 0.0, delay: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: None };

    /// Nothing arrives.
    pub(crate) const CUT: Link = Link { loss: 1.0, ..Link::HEALTHY };
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Link { loss: lost, duplication: doubled, delay: late, jitter: scattered, bytes_per_second } = self;
        let told = [
            (*lost > 0.0).then(|| format!("{:.0} % lost", lost * 100.0)),
            (*doubled > 0.0).then(|| format!("{:.0} % twice", doubled * 100.0)),
            (!late.is_zero()).then(|| format!("{} ms late", late.as_millis())),
            (!scattered.is_zero()).then(|| format!("in any order within {} ms", scattered.as_millis())),
            bytes_per_second.map(|bytes| format!("{} KiB a second", bytes >> 10)),
        ];
        let told: Vec<String> = told.into_iter().flatten().collect();
        f.write_str(&if told.is_empty() { "sound".into() } else { told.join(", ") })
    }
}

/// A link in use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkState {
    link: Link,
    /// When all that was sent so far is through.
    free_at: Instant,
}

/// After how long a datagram arrives, and, if it comes twice, arrives again.
pub(crate) type Arrivals = [Option<Duration>; 2];

impl LinkState {
    /// Nothing is under way on it.
    pub(crate) fn new(link: Link) -> LinkState {
        LinkState { link, free_at: Instant::now() }
    }

    /// What becomes of a datagram of so many bytes that is sent now.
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

    /// What becomes of datagrams of 1,000 bytes, one every millisecond.
    fn sent(link: Link, count: u64) -> Vec<Arrivals> {
        let (mut road, mut random, begun) = (LinkState::new(link), Random::from_seed(1), Instant::now());
        (0..count).map(|at| road.send(1_000, begun + Duration::from_millis(at), &mut random)).collect()
    }

    #[test]
    fn each_fault_strikes_its_share() {
        let lost =
            sent(Link { loss: 0.1, ..Link::HEALTHY }, 1_000).iter().filter(|arrivals| arrivals[0].is_none()).count();
        let twice =
            sent(Link { duplication: 0.1, ..Link::HEALTHY }, 1_000).iter().filter(|all| all[1].is_some()).count();
        assert!((50..200).contains(&lost) && (50..200).contains(&twice), "{lost} lost, {twice} twice");
        assert!(sent(Link::HEALTHY, 100).iter().all(|arrivals| *arrivals == [Some(Duration::ZERO), None]));
        assert!(sent(Link::CUT, 100).iter().all(|arrivals| *arrivals == [None; 2]));
    }

    #[test]
    fn scattered_datagrams_overtake_one_another_and_late_ones_do_not() {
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
    fn a_limited_link_carries_so_much_holds_some_back_and_drops_the_rest() {
        // 1,000,000 bytes come in a second, and half of them go through.
        let all = sent(Link { bytes_per_second: Some(500_000), ..Link::HEALTHY }, 1_000);
        let arrived: Vec<Duration> = all.iter().filter_map(|arrivals| arrivals[0]).collect();
        assert!((500..=605).contains(&arrived.len()), "{}", arrived.len());
        assert!(arrived.iter().all(|after| *after <= MAX_QUEUE_DELAY + Duration::from_millis(3)));
    }

    #[test]
    fn a_link_is_told_in_words() {
        assert_eq!((Link::HEALTHY.to_string(), Link::CUT.to_string()), ("sound".into(), "100 % lost".into()));
        let bad = Link { duplication: 0.02, bytes_per_second: Some(1 << 20), ..Link::HEALTHY };
        assert_eq!(bad.to_string(), "2 % twice, 1024 KiB a second");
    }

    #[test]
    fn a_link_carries_no_more_at_once_than_ethernet() {
        let sent = |bytes| LinkState::new(Link::HEALTHY).send(bytes, Instant::now(), &mut Random::from_seed(1))[0];
        assert_eq!((sent(1_472), sent(1_473)), (Some(Duration::ZERO), None));
    }
}
