//! Pings sent on behalf of other members.

use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of relayed pings in flight, which bounds memory under a flood. Further requests are ignored; the
/// requester has other relays.
const MAX_RELAYS: usize = 256;

/// An indirect ping request that is waiting for the target's ack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Relay {
    pub(super) requester: NodeId,
    /// The requester's address.
    pub(super) address: String,
    /// The sequence number of the requester's probe.
    pub(super) sequence: u64,
    pub(super) target: NodeId,
}

/// The relayed pings in flight, by their own sequence number.
#[derive(Debug, Default)]
pub(super) struct Relays {
    waiting: BTreeMap<u64, (Time, Relay)>,
}

impl Relays {
    /// Stores a relay until `now + lifetime`. Returns false if the table is full.
    pub(super) fn insert(&mut self, sequence: u64, relay: Relay, now: Time, lifetime: Duration) -> bool {
        self.waiting.retain(|_, (expires, _)| *expires > now);
        if self.waiting.len() >= MAX_RELAYS {
            return false;
        }
        self.waiting.insert(sequence, (now + lifetime, relay));
        true
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&Relay> {
        self.waiting.get(&sequence).map(|(_, relay)| relay)
    }

    /// Removes and returns the relay for `sequence` if its target is `target`.
    pub(super) fn take(&mut self, sequence: u64, target: NodeId) -> Option<Relay> {
        match self.waiting.get(&sequence) {
            Some((_, relay)) if relay.target == target => self.waiting.remove(&sequence).map(|(_, relay)| relay),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relay() -> Relay {
        Relay { requester: NodeId(1), address: "a".into(), sequence: 7, target: NodeId(2) }
    }

    #[test]
    fn only_the_target_completes_a_relay_and_only_once() {
        let mut relays = Relays::default();
        assert!(relays.insert(5, relay(), Time(0), Duration::from_secs(1)));
        assert_eq!(relays.take(5, NodeId(3)), None);
        assert_eq!(relays.take(5, NodeId(2)), Some(relay()));
        assert_eq!(relays.take(5, NodeId(2)), None);
    }

    #[test]
    fn relays_are_bounded_and_expire() {
        let mut relays = Relays::default();
        for sequence in 0..MAX_RELAYS as u64 {
            assert!(relays.insert(sequence, relay(), Time(0), Duration::from_secs(1)));
        }
        assert!(!relays.insert(9999, relay(), Time(1), Duration::from_secs(1)));
        assert!(relays.insert(9999, relay(), Time(2_000_000), Duration::from_secs(1)));
    }
}
