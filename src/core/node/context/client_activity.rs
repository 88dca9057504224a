//! Tracks whether the node is serving clients. Compaction runs faster when it is not.

use super::input::Input;
use crate::replication::{ListMessage, Message};
use dunlin_model::base::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The node counts as idle after this long without a client request.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Whether a node is serving clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clients {
    /// It has received a client request within the last second.
    Active,
    /// It has received no client request for a second.
    Idle,
}

/// The time of the node's last client request. Clones share their state across shards and maintenance threads.
#[derive(Debug, Clone, Default)]
pub struct ClientActivity {
    /// Microseconds plus one, or 0 if there has been no request.
    last_request: Arc<AtomicU64>,
    key_requests: Arc<AtomicU64>,
}

impl ClientActivity {
    /// Records `input` if a client is waiting for its result.
    #[inline]
    pub(crate) fn record(&self, now: Time, input: &Input) {
        if is_key_request(input) {
            self.key_requests.fetch_add(1, Ordering::Relaxed);
        }
        if is_client_request(input) {
            self.last_request.fetch_max(now.0.saturating_add(1), Ordering::Relaxed);
        }
    }

    /// Returns the number of requests for clients' keys that the node has received, directly or as a replica.
    pub fn key_requests(&self) -> u64 {
        self.key_requests.load(Ordering::Relaxed)
    }

    /// Returns whether the node has received a client request within the last second.
    pub fn clients(&self, now: Time) -> Clients {
        match self.last_request.load(Ordering::Relaxed).checked_sub(1) {
            Some(at) if now.since(Time(at)) < IDLE_AFTER => Clients::Active,
            _ => Clients::Idle,
        }
    }
}

fn is_key_request(input: &Input) -> bool {
    match input {
        Input::Command { command, .. } => !command.key.is_internal(),
        Input::Message { message: Message::Read(read), .. } => !read.key.is_internal(),
        Input::Message { message: Message::Replicate(write), .. } => !write.key.is_internal(),
        _ => false,
    }
}

/// `Replicate` messages do not count, because hinted handoff sends them too.
fn is_client_request(input: &Input) -> bool {
    match input {
        Input::Command { .. } | Input::List { .. } => true,
        Input::Message { message, .. } => {
            matches!(message, Message::Forward { .. } | Message::Read(_) | Message::List(ListMessage::Request { .. }))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::{Failure, Outcome, ReadId, ReadRequest, RequestId, Want};
    use dunlin_model::base::{Key, NodeId};

    /// Returns an input that a client is waiting for.
    fn client_request() -> Input {
        let (request, key) = (RequestId::Read(ReadId(1)), Key::new("k").unwrap());
        let message = Message::Read(ReadRequest { request, key, known: None, want: Want::Values, layout: 1 });
        Input::Message { from: NodeId(1), message }
    }

    #[test]
    fn node_is_active_for_one_second_after_a_request() {
        let activity = ClientActivity::default();
        let seconds = |seconds: u64| Time(seconds * 1_000_000);
        assert_eq!(activity.clients(seconds(5)), Clients::Idle);
        let message = Message::ForwardResponse { request: 1, outcome: Outcome::Failed(Failure::NotReady) };
        activity.clone().record(seconds(5), &Input::Message { from: NodeId(1), message });
        assert_eq!(activity.clients(seconds(5)), Clients::Idle, "a response is not a client request");
        activity.clone().record(seconds(5), &client_request());
        assert_eq!(activity.clients(Time(5_999_999)), Clients::Active);
        assert_eq!(activity.clients(seconds(6)), Clients::Idle);
        assert_eq!(activity.key_requests(), 1);
    }
}
