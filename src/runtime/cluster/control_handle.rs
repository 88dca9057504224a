//! The channel from shard drivers and admin requests to the control thread.

use dunlin_core::control::{AppendedRecords, ApplyError, ControlInput, PolicyQuorum, RunInput, TransferMode};
use dunlin_model::policy::{PolicyChange, PolicyEdit, PolicyError};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::Sequence;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Queue capacity, enough for several gossip rounds of a large cluster. Further peer messages are dropped.
const MAX_WAITING_MESSAGES: usize = 256;

/// Minimum interval between two wake-ups of the control thread for a new log position.
const LOG_POSITION_INTERVAL: Duration = Duration::from_millis(20);

/// A request to the control thread.
#[derive(Debug)]
pub enum ControlRequest {
    /// An input that needs no response.
    Input(ControlInput),
    /// Commits a new layout.
    Apply {
        /// The layout version that the change was planned from.
        expected: u64,
        /// The proposed layout.
        layout: Arc<Layout>,
        /// Receives the result.
        response: oneshot::Sender<Result<(), ApplyError>>,
    },
    /// Pauses or resumes data transfers.
    SetTransfers {
        /// The requested state.
        mode: TransferMode,
        /// Receives the result once the change is durable.
        response: oneshot::Sender<Result<(), ApplyError>>,
    },
    /// Changes policies atomically.
    EditPolicies {
        /// The name of each policy, with its change.
        edits: Vec<(String, PolicyEdit)>,
        /// Receives the result.
        response: oneshot::Sender<Result<(), PolicyError>>,
    },
    /// Waits until the other nodes have the current state of policies.
    ConfirmPolicies {
        /// The names of the policies.
        names: Vec<String>,
        /// The nodes that must save them.
        quorum: PolicyQuorum,
        /// Receives the result.
        response: oneshot::Sender<Result<(), PolicyError>>,
    },
}

/// The sending side of the channel. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ControlHandle {
    messages: mpsc::Sender<ControlRequest>,
    /// Unbounded because each shard reports a revision only once, so a report must not be dropped. Reports are rare.
    reports: mpsc::UnboundedSender<ControlInput>,
    /// The records that the control thread has not taken yet. `log_position` signals the first of them.
    appended: Arc<Mutex<Option<AppendedRecords>>>,
    log_position: watch::Sender<()>,
}

/// The receiving side, owned by the control thread.
#[derive(Debug)]
pub struct ControlInbox {
    messages: mpsc::Receiver<ControlRequest>,
    reports: mpsc::UnboundedReceiver<ControlInput>,
    appended: Arc<Mutex<Option<AppendedRecords>>>,
    log_position: watch::Receiver<()>,
    next_log_position: Option<Instant>,
}

/// Creates the channel to the control thread.
pub fn control_channel() -> (ControlHandle, ControlInbox) {
    let (to_messages, messages) = mpsc::channel(MAX_WAITING_MESSAGES);
    let (to_reports, reports) = mpsc::unbounded_channel();
    let (to_log_position, log_position) = watch::channel(());
    let appended = Arc::default();
    let inbox =
        ControlInbox { messages, reports, appended: Arc::clone(&appended), log_position, next_log_position: None };
    (ControlHandle { messages: to_messages, reports: to_reports, appended, log_position: to_log_position }, inbox)
}

impl ControlHandle {
    /// Forwards a message from a peer.
    pub(crate) fn message(&self, message: ControlInput) {
        // Peer messages are best effort, so a full queue drops them.
        let _ = self.messages.try_send(ControlRequest::Input(message));
    }

    /// Sends a report from a shard.
    pub(crate) fn report(&self, input: ControlInput) {
        // If the control thread has exited, the node is already stopping.
        let _ = self.reports.send(input);
    }

    /// Reports that the log has acknowledged these records.
    pub(crate) fn appended(&self, records: impl Iterator<Item = (PartitionId, Sequence)>) {
        let mut pending = self.appended.lock().unwrap_or_else(PoisonError::into_inner);
        if pending.is_none() {
            self.log_position.send_replace(());
        }
        let pending = pending.get_or_insert_default();
        for (partition, sequence) in records {
            pending.add(partition, sequence);
        }
    }

    /// Pauses or resumes data transfers. Returns `None` if the control thread has exited.
    pub async fn set_transfers(&self, mode: TransferMode) -> Option<Result<(), ApplyError>> {
        let (response, receiver) = oneshot::channel();
        self.messages.send(ControlRequest::SetTransfers { mode, response }).await.ok()?;
        receiver.await.ok()
    }

    /// Proposes `layout` as the successor of version `expected`. Returns `None` if the control thread has exited.
    pub async fn apply(&self, expected: u64, layout: Layout) -> Option<Result<(), ApplyError>> {
        let (response, receiver) = oneshot::channel();
        self.messages.send(ControlRequest::Apply { expected, layout: Arc::new(layout), response }).await.ok()?;
        receiver.await.ok()
    }

    /// Sets or removes policies atomically on this node. Returns `None` if the control thread has exited.
    pub async fn set_policies(&self, changes: Vec<PolicyChange>) -> Option<Result<(), PolicyError>> {
        self.edit_policies(changes.into_iter().map(|(name, value)| (name, value.into())).collect()).await
    }

    /// Waits until a majority of the nodes has saved the policies with these names, and until they are in force on all
    /// responsive nodes. Fails with [`PolicyError::NotDurable`] within five seconds. Returns `None` if the control thread
    /// has exited.
    pub async fn confirm_policies(&self, names: Vec<String>) -> Option<Result<(), PolicyError>> {
        self.confirm_policies_on(PolicyQuorum::Majority, names).await
    }

    /// Waits until the policies of a majority of the nodes are in force on this one.
    pub async fn refresh_policies(&self) -> Option<Result<(), PolicyError>> {
        self.confirm_policies(Vec::new()).await
    }

    /// Like [`Self::confirm_policies`], for any quorum. A wait for leases can take 11 seconds more.
    pub async fn confirm_policies_on(
        &self,
        quorum: PolicyQuorum,
        names: Vec<String>,
    ) -> Option<Result<(), PolicyError>> {
        let (response, receiver) = oneshot::channel();
        self.messages.send(ControlRequest::ConfirmPolicies { names, quorum, response }).await.ok()?;
        receiver.await.ok()
    }

    /// Like [`Self::set_policies`], for any kind of edit.
    pub async fn edit_policies(&self, edits: Vec<(String, PolicyEdit)>) -> Option<Result<(), PolicyError>> {
        let (response, receiver) = oneshot::channel();
        self.messages.send(ControlRequest::EditPolicies { edits, response }).await.ok()?;
        receiver.await.ok()
    }
}

impl ControlInbox {
    /// Waits for the next request. Returns `None` once all senders are dropped.
    pub async fn next(&mut self) -> Option<ControlRequest> {
        let log_position = async {
            if let Some(at) = self.next_log_position {
                tokio::time::sleep_until(at).await;
                self.next_log_position = None;
            }
            self.log_position.changed().await.ok()?;
            self.next_log_position = Some(Instant::now() + LOG_POSITION_INTERVAL);
            self.appended.lock().unwrap_or_else(PoisonError::into_inner).take()
        };
        tokio::select! {
            Some(records) = log_position => Some(ControlRequest::Input(ControlInput::Runs(RunInput::Appended(records)))),
            Some(report) = self.reports.recv() => Some(ControlRequest::Input(report)),
            Some(message) = self.messages.recv() => Some(message),
            else => None,
        }
    }
}
