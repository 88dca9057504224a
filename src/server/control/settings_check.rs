//! Stops a starting node whose settings conflict with those of its cluster.

use dunlin_core::control::{ControlInput, LayoutFreshness, PolicyInput, RunInput, View};
use dunlin_core::replication::{Message, PolicyMessage};
use dunlin_host::data_dir::policies::PolicyHistory;
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use dunlin_model::policy::Policies;
use dunlin_runtime::cluster::node_settings::NodeSettings;
use dunlin_runtime::cluster::settings::{ClusterSettings, DirectoryUse, SettingConflict};
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use dunlin_runtime::transport::Transport;
use dunlin_service::auth::Authenticator;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Minimum interval between requests for one peer's policies.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// How long a different secret is tolerated. Peers that have restarted with the same new secret publish it sooner.
const SECRET_GRACE: Duration = Duration::from_secs(5);

/// Keeps the data of an encrypted cluster away from a node without a key.
///
/// Two nodes exchange data only after each has handled the other's run report (rollback rule). A node with a new or
/// restored directory and no key therefore delays a peer's report until it has checked that peer's policies.
pub(super) struct EncryptionGate {
    me: NodeId,
    own: Arc<NodeSettings>,
    directory: DirectoryUse,
    is_open: bool,
    /// The peers whose policies have passed the check.
    checked: BTreeSet<NodeId>,
    /// The last report of each other peer.
    delayed: BTreeMap<NodeId, ControlInput>,
    requested_at: BTreeMap<NodeId, Instant>,
}

impl EncryptionGate {
    pub(super) fn new(view: &View, own: Arc<NodeSettings>, history: PolicyHistory) -> Self {
        let directory =
            if history == PolicyHistory::NeverSynchronized { DirectoryUse::New } else { DirectoryUse::Used };
        let is_current = directory == DirectoryUse::Used && view.layouts.freshness != LayoutFreshness::Unknown;
        Self {
            me: view.me,
            is_open: is_current || !own.lacks_key(),
            own,
            directory,
            checked: BTreeSet::new(),
            delayed: BTreeMap::new(),
            requested_at: BTreeMap::new(),
        }
    }

    /// Checks this node against the published settings.
    pub(super) fn check(&self, cluster: &ClusterSettings) -> Result<(), SettingConflict> {
        cluster.check_key(self.me, &self.own, self.directory)
    }

    /// Delays no further reports, because the synchronized policies have passed the check.
    pub(super) fn open(&mut self) {
        self.is_open = true;
        self.directory = DirectoryUse::Used;
    }

    /// Returns the input to handle in place of `input`, if any. `saved` is this node's copy of the policies.
    pub(super) fn screen(
        &mut self,
        input: ControlInput,
        saved: &Policies,
        transport: &Transport,
    ) -> Result<Option<ControlInput>, SettingConflict> {
        match &input {
            ControlInput::Runs(RunInput::Report { from, .. }) if !self.is_open && !self.checked.contains(from) => {
                if self.requested_at.get(from).is_none_or(|at| at.elapsed() >= REQUEST_INTERVAL) {
                    self.requested_at.insert(*from, Instant::now());
                    transport.send(&[*from], &Message::Policy(PolicyMessage::Request));
                }
                self.delayed.insert(*from, input);
                Ok(None)
            }
            ControlInput::Policies(PolicyInput::Message {
                from,
                message: PolicyMessage::Document(theirs) | PolicyMessage::UnsyncedDocument(theirs),
            }) if self.delayed.contains_key(from) => {
                let mut merged = saved.clone();
                merged.merge(theirs);
                self.check(&ClusterSettings::of(&merged))?;
                self.checked.insert(*from);
                // The replicator requests its own copy once the peer is up.
                Ok(self.delayed.remove(from))
            }
            _ => Ok(Some(input)),
        }
    }
}

/// Completes if this node has started with another secret than its peers. After a conflict that appears later, the node
/// only reports that it is not ready, so that misconfigured peers cannot stop it.
pub(crate) async fn secret_conflict(
    mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    authenticator: Arc<Authenticator>,
) -> ServeError {
    if cluster.wait_for(|_| authenticator.is_synchronized()).await.is_ok() {
        // The settings of peers that start at the same time may still be on their way.
        let has_conflict = cluster.wait_for(|snapshot| snapshot.check_secret().is_err());
        if tokio::time::timeout(SECRET_GRACE, has_conflict).await.is_ok() {
            tokio::time::sleep(SECRET_GRACE).await;
            if let Err(conflict) = cluster.borrow().check_secret_of_running_nodes() {
                return ServeError::Refused(conflict.to_string());
            }
        }
    }
    std::future::pending().await
}
