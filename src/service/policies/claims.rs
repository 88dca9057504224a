//! Lets one node at a time create a user or namespace with a given name (creation rule).

use super::error::AccessError;
use crate::auth::Authenticator;
use dunlin_model::base::NodeId;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The name prefix of the claims. Each node overwrites its own, so that they leave no tombstones.
const CLAIM: &str = "creating/";

/// How long the claim of a node that has failed keeps others out, in milliseconds.
const CLAIM_MS: u64 = 30_000;

/// How long a creation waits for the claims of other nodes.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// After an attempt that has met another claim, a node pauses for a random time up to this many times its duration.
const BACKOFF_FACTOR: f64 = 8.0;

/// This node's claims on names.
#[derive(Debug)]
pub struct Claims {
    own_entry: Mutex<String>,
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
    clock: ClusterClock,
}

impl Claims {
    pub(crate) fn new(
        me: NodeId,
        control: ControlHandle,
        authenticator: Arc<Authenticator>,
        clock: ClusterClock,
    ) -> Self {
        Claims { own_entry: Mutex::new(format!("{CLAIM}{me}")), control, authenticator, clock }
    }

    /// Runs `create` while no other request does so with this `name`, and with the policies of a majority in force.
    pub async fn create_alone<T, E: From<AccessError>>(
        &self,
        name: &str,
        create: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let own = self.own_entry.lock().await;
        let name = blake3::hash(name.as_bytes()).to_string();
        let started = Instant::now();
        while started.elapsed() < MAX_WAIT {
            let attempt = Instant::now();
            let claimed = self.claim(&own, &name).await;
            if claimed == Ok(true) {
                let result = create.await;
                self.release(&own).await;
                return result;
            }
            self.release(&own).await;
            claimed?;
            tokio::time::sleep(attempt.elapsed().mul_f64(rand::random_range(0.0..BACKOFF_FACTOR)).min(MAX_WAIT)).await;
        }
        Err(AccessError::Undecided.into())
    }

    /// Returns whether no other node claims `name`. Of two nodes that do so at once, at least one sees the other.
    async fn claim(&self, own: &str, name: &str) -> Result<bool, AccessError> {
        let claim = format!("{name} {}", self.clock.now().0 + CLAIM_MS);
        self.control.set_policies(vec![(own.into(), Some(claim))]).await.ok_or(AccessError::ShuttingDown)??;
        if self.control.confirm_policies(vec![own.into()]).await != Some(Ok(()))
            || self.control.refresh_policies().await != Some(Ok(()))
        {
            return Err(AccessError::Undecided);
        }
        let now = self.clock.now().0;
        let is_current = |until: &str| until.parse().is_ok_and(|until: u64| now < until);
        let is_rival = |claim: &str| claim.split_once(' ').is_some_and(|(of, until)| of == name && is_current(until));
        let rules = self.authenticator.rules();
        Ok(!rules.policies().with_prefix(CLAIM).any(|(entry, claim)| entry != own && is_rival(claim)))
    }

    /// After a failure, the claim expires.
    async fn release(&self, own: &str) {
        self.control.set_policies(vec![(own.into(), Some(String::new()))]).await;
    }
}
