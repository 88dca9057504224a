//! Encodes a watch in the `text/event-stream` format (HTML Living Standard, section 9.2).

use crate::protocol::body::confirm_caller;
use crate::protocol::problem::Problem;
use crate::protocol::response::to_json;
use crate::protocol::values::{NodeNames, item_with_expiry};
use crate::state::HttpState;
use bytes::Bytes;
use dunlin_api::{DeletedKey, text_or_base64};
use dunlin_service::watch::{Event, EventStream};
use futures_util::{Stream, StreamExt, stream};
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for an event. Heartbeats are the only cost of an idle watch, and clients expect one every 10 seconds.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(8);

/// A heartbeat is sent early if the watch wakes up without an event and nothing was sent for this long.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// A comment, which clients ignore. It keeps proxies from closing the connection, and shows that the node is running.
const HEARTBEAT: &[u8] = b":\n\n";

/// The body of one response.
pub(super) struct EventBody {
    state: Arc<HttpState>,
    stream: EventStream,
    /// The last id that was sent, or the one from the request.
    last_id: String,
}

impl EventBody {
    pub(super) fn new(state: Arc<HttpState>, stream: EventStream) -> EventBody {
        EventBody { state, last_id: stream.cursor().unwrap_or_default(), stream }
    }

    /// Returns the chunks of the body, starting with `first`. Events are produced only when the connection can take
    /// them, so a client that stops reading holds one chunk.
    pub(super) fn into_chunks(mut self, first: Vec<Event>) -> impl Stream<Item = Result<Bytes, Infallible>> {
        // The first chunk always has an id, so that every reconnection resumes the watch.
        let first = if first.is_empty() { self.heartbeat_with_id() } else { self.encode(first) };
        let rest = stream::unfold(Some(self), |body| async move {
            let mut body = body?;
            let state = Arc::clone(&body.state);
            let reason = tokio::select! {
                biased;
                () = state.interrupted() => match confirm_caller(&state.service) {
                    Ok(()) => "the node is shutting down or has too many connections".to_owned(),
                    Err(problem) => json!(problem.details).to_string(),
                },
                chunk = body.next_chunk() => match chunk {
                    Ok(chunk) => return Some((chunk, Some(body))),
                    Err(problem) => json!(problem.details).to_string(),
                },
            };
            Some((format!(": closed: {reason}\n\n").into(), None))
        });
        stream::iter([first]).chain(rest).map(Ok)
    }

    async fn next_chunk(&mut self) -> Result<Bytes, Problem> {
        let started = Instant::now();
        let layout_version = self.stream.layout_version();
        loop {
            let wait = HEARTBEAT_INTERVAL.saturating_sub(started.elapsed());
            let events = self.stream.next(&self.state.service, wait).await?;
            // The previous cursor would cause a reset at a node that restarts now.
            let has_new_layout = self.stream.layout_version() != layout_version;
            if !events.is_empty() || has_new_layout || started.elapsed() >= MIN_HEARTBEAT_INTERVAL {
                return Ok(self.encode(events));
            }
        }
    }

    fn heartbeat_with_id(&self) -> Bytes {
        format!(":\nid: {}\n\n", self.last_id).into()
    }

    /// Encodes events, or a heartbeat if there are none. Only the last event gets the new cursor, because that covers
    /// all of them.
    fn encode(&mut self, events: Vec<Event>) -> Bytes {
        let previous = std::mem::replace(&mut self.last_id, self.stream.cursor().unwrap_or_default());
        if events.is_empty() {
            // Restarts and new layouts change the cursor too. An idle watcher needs a recent id to resume.
            let has_moved = previous != self.last_id && !previous.is_empty();
            return if has_moved { self.heartbeat_with_id() } else { HEARTBEAT.into() };
        }
        let status = self.state.service.core().status();
        let last = events.len() - 1;
        let mut chunk = Vec::<u8>::new();
        for (index, event) in events.into_iter().enumerate() {
            let (name, data) = name_and_data(event, &status.actors);
            let id = if index == last { &self.last_id } else { &previous };
            chunk.extend(format!("event: {name}\nid: {id}\ndata: ").into_bytes());
            chunk.extend(data);
            chunk.extend(b"\n\n");
        }
        chunk.into()
    }
}

/// Every event has data, because browsers do not dispatch one without. JSON escapes line breaks, so a key or value
/// cannot start another field.
fn name_and_data(event: Event, nodes: &NodeNames) -> (&'static str, Vec<u8>) {
    match event {
        Event::Put(item) => ("put", to_json(&item_with_expiry(item, nodes))),
        Event::Delete(key) => {
            let (key, key_b64) = text_or_base64(key.as_bytes());
            ("delete", to_json(&DeletedKey { key, key_b64 }))
        }
        Event::Synced => ("synced", b"{}".to_vec()),
        Event::Reset => ("reset", b"{}".to_vec()),
    }
}
