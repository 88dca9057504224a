//! The way from drivers and operators to the node's control, which runs on a thread of its own.

use crate::node::{ApplyError, ControlInput, TransferMode};
use crate::policy::PolicyError;
use crate::ring::Layout;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Messages about layouts and policies that may wait for the control: some rounds of gossip of a large cluster. Further ones are
/// lost, as the network loses them.
const MAX_WAITING_MESSAGES: usize = 256;

/// What is put to the control.
#[derive(Debug)]
pub(crate) enum ControlRequest {
    /// Something has happened.
    Input(ControlInput),
    /// An operator wants this layout.
    Apply {
        /// Planned from this version.
        expected: u64,
        /// The next.
        layout: Arc<Layout>,
        /// Who is told how it ended.
        answer: oneshot::Sender<Result<(), ApplyError>>,
    },
    /// An operator stops transfers, or lets them go on.
    Order {
        /// Which of the two.
        order: TransferMode,
        /// Who is told that it is durable.
        answer: oneshot::Sender<Result<(), ApplyError>>,
    },
    /// An operator sets a policy, or removes one.
    SetPolicy {
        /// Its name.
        name: String,
        /// None removes it.
        value: Option<String>,
        /// Who is told how it ended.
        answer: oneshot::Sender<Result<(), PolicyError>>,
    },
}

/// The sender's end. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ControlHandle {
    messages: mpsc::Sender<ControlRequest>,
    /// Never lost: each shard reports a revision once. There are few of them, so that the queue stays short.
    reports: mpsc::UnboundedSender<ControlInput>,
}

/// The control's end.
#[derive(Debug)]
pub(crate) struct ControlInbox {
    messages: mpsc::Receiver<ControlRequest>,
    reports: mpsc::UnboundedReceiver<ControlInput>,
}

/// Both ends.
pub(crate) fn control_channel() -> (ControlHandle, ControlInbox) {
    let (to_messages, messages) = mpsc::channel(MAX_WAITING_MESSAGES);
    let (to_reports, reports) = mpsc::unbounded_channel();
    (ControlHandle { messages: to_messages, reports: to_reports }, ControlInbox { messages, reports })
}

impl ControlHandle {
    /// A peer's message.
    pub(crate) fn message(&self, message: ControlInput) {
        // Best effort, like every message.
        let _ = self.messages.try_send(ControlRequest::Input(message));
    }

    /// A shard's report.
    pub(crate) fn report(&self, input: ControlInput) {
        // A control that is gone has ended the process.
        let _ = self.reports.send(input);
    }

    /// An operator stops transfers, or lets them go on; none if the control is gone.
    pub(crate) async fn set_transfers(&self, order: TransferMode) -> Option<Result<(), ApplyError>> {
        let (answer, answered) = oneshot::channel();
        self.messages.send(ControlRequest::Order { order, answer }).await.ok()?;
        answered.await.ok()
    }

    /// An operator's change; none if the control is gone or has too much to do.
    pub(crate) async fn apply(&self, expected: u64, layout: Layout) -> Option<Result<(), ApplyError>> {
        let (answer, answered) = oneshot::channel();
        self.messages.send(ControlRequest::Apply { expected, layout: Arc::new(layout), answer }).await.ok()?;
        answered.await.ok()
    }

    /// A policy is set, or removed; none if the control is gone.
    pub(crate) async fn set_policy(&self, name: String, value: Option<String>) -> Option<Result<(), PolicyError>> {
        let (answer, answered) = oneshot::channel();
        self.messages.send(ControlRequest::SetPolicy { name, value, answer }).await.ok()?;
        answered.await.ok()
    }
}

impl ControlInbox {
    /// The next thing; none once nobody can send any more.
    pub(crate) async fn next(&mut self) -> Option<ControlRequest> {
        tokio::select! {
            Some(report) = self.reports.recv() => Some(ControlRequest::Input(report)),
            Some(message) = self.messages.recv() => Some(message),
            else => None,
        }
    }
}
