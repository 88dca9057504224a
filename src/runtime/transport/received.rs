//! A batch of received messages.

use dunlin_core::replication::Message;
use dunlin_model::base::NodeId;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Messages received together on one stream, in the order they were sent.
#[derive(Debug)]
pub struct Received {
    /// The sender, as authenticated by its certificate.
    pub from: NodeId,
    /// The messages. Never empty.
    pub messages: Vec<Message>,
    /// This batch's part of the receive budget, released when the last batch that shares it is dropped.
    pub(crate) budget: Arc<OwnedSemaphorePermit>,
}
