//! The connections that certificates have recently prevented, for the log and the status.

use dunlin_core::control::Rejection;
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of distinct refusals. Further ones are dropped, because unauthenticated clients can cause them.
const MAX_REFUSALS: usize = 128;

/// Maximum number of advertised addresses whose last lookup is kept. Each peer has two.
const MAX_LOOKUPS: usize = 2048;

/// How long a refusal is kept after its last occurrence. Nodes redial the members of the layout every second.
const RETENTION: Duration = Duration::from_secs(15);

/// The reason that a node does not accept a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The cluster's rules reject it.
    Rules(Rejection),
    /// It belongs to another cluster.
    OtherCluster,
    /// Its validity has ended.
    Expired,
    /// Its validity has not started.
    NotYetValid,
    /// It has expired or is not valid yet. TLS has one alert for both.
    OutsideValidity,
}

/// A connection that has failed because of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// This node has refused a certificate that names this peer.
    OfPeer(NodeId, Cause),
    /// The peer at this address has refused this node's certificate.
    ByPeer(String, Cause),
}

/// The recent refusals of all endpoints of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Refusals {
    recent: Arc<Mutex<BTreeMap<Refusal, Instant>>>,
    /// A failed incoming handshake shows only the IP address of a peer that may advertise a host name.
    lookups: Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>,
}

impl Refusals {
    /// Records that a refusal has just occurred.
    pub fn record(&self, refusal: Refusal) {
        let mut recent = self.pruned();
        if recent.len() < MAX_REFUSALS || recent.contains_key(&refusal) {
            recent.insert(refusal, Instant::now());
        }
    }

    /// Returns the recent refusals, each with the time of its last occurrence.
    pub fn recent(&self) -> BTreeMap<Refusal, Instant> {
        self.pruned().clone()
    }

    /// Records the addresses to which the `host:port` of a peer has just resolved.
    pub fn record_lookup(&self, advertised: &str, found: &[SocketAddr]) {
        let mut lookups = self.lookups.lock().unwrap_or_else(PoisonError::into_inner);
        if lookups.len() >= MAX_LOOKUPS {
            lookups.pop_first();
        }
        lookups.insert(advertised.into(), found.to_vec());
    }

    /// Returns whether the `address` of a [`Refusal::ByPeer`] equals `advertised`, or was found by its last lookup.
    pub fn is_address_of(&self, advertised: &str, address: &str) -> bool {
        let lookups = self.lookups.lock().unwrap_or_else(PoisonError::into_inner);
        let mut found = lookups.get(advertised).into_iter().flatten();
        advertised == address || found.any(|found| found.to_string() == address)
    }

    fn pruned(&self) -> MutexGuard<'_, BTreeMap<Refusal, Instant>> {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, last| last.elapsed() < RETENTION);
        recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_has_the_addresses_of_its_last_lookup() {
        let refusals = Refusals::default();
        for address in ["10.0.0.1:7400", "[fd00::2]:7400"] {
            refusals.record_lookup("b:7400", &[address.parse().unwrap()]);
        }
        let addresses = ["b:7400", "[fd00::2]:7400", "[fd00::2]:7410", "10.0.0.1:7400"];
        assert_eq!(addresses.map(|address| refusals.is_address_of("b:7400", address)), [true, true, false, false]);
    }
}
