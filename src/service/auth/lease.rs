//! The time for which a node may rely on its users and tokens (lease rule).

use dunlin_core::control::POLICY_LEASE;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a request waits for a lease that is about to be renewed, as after a start or a pause of the process.
const MAX_WAIT_FOR_RENEWAL: Duration = Duration::from_secs(1);

/// A revocation waits until this node has confirmed it, or until this lease must have ended.
#[derive(Debug)]
pub struct Lease {
    created: Instant,
    /// The end of the lease, in milliseconds after `created`. Unlike a flag, a time also passes while the process is paused.
    end_ms: AtomicU64,
    renewals: watch::Sender<Renewals>,
}

/// Whether a request can hope for the next renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewals {
    Expected,
    Stopped,
}

impl Lease {
    /// Returns a lease that lasts until [`Self::end`] is called.
    pub(super) fn unlimited() -> Lease {
        let renewals = watch::Sender::new(Renewals::Expected);
        Lease { created: Instant::now(), end_ms: AtomicU64::new(u64::MAX), renewals }
    }

    pub(super) fn end(&self) {
        self.end_ms.store(0, Ordering::Release);
    }

    /// Extends the lease. The node must have every revocation that a majority had saved at `from`.
    pub(crate) fn renew(&self, from: Instant) {
        let end = from.saturating_duration_since(self.created) + POLICY_LEASE;
        self.end_ms.fetch_max(end.as_millis() as u64, Ordering::AcqRel);
    }

    /// Also wakes the requests that wait for a renewal.
    pub(crate) fn set_renewals(&self, renewals: Renewals) {
        self.renewals.send_replace(renewals);
    }

    /// Returns whether the node may have missed a revocation that has returned.
    pub fn has_ended(&self) -> bool {
        self.created.elapsed() >= Duration::from_millis(self.end_ms.load(Ordering::Acquire))
    }

    /// Waits briefly until the node has a lease, unless it is known to lack a majority.
    pub async fn await_renewal(&self) {
        let mut renewals = self.renewals.subscribe();
        let is_decided = renewals.wait_for(|renewals| *renewals == Renewals::Stopped || !self.has_ended());
        // The request is refused later if it needs the lease.
        let _ = tokio::time::timeout(MAX_WAIT_FOR_RENEWAL, is_decided).await;
    }
}
