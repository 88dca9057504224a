//! The connections that certificates have recently prevented, for the log and the status.

use dunlin_core::control::Rejection;
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of distinct refusals. Further ones are dropped, because unauthenticated clients can cause them.
const MAX_REFUSALS: usize = 128;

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
pub struct Refusals(Arc<Mutex<BTreeMap<Refusal, Instant>>>);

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

    fn pruned(&self) -> MutexGuard<'_, BTreeMap<Refusal, Instant>> {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, last| last.elapsed() < RETENTION);
        recent
    }
}
