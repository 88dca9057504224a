//! A watch of prefixes that resumes at another node after a failure.

use super::cluster::Cluster;
use super::connection::{ClientError, MAX_RESPONSE_BYTES, ResponseBody};
use super::request::Request;
use super::request_error::{Problem, RequestError};
use bytes::{Bytes, BytesMut};
use dunlin_api::{DeletedKey, Item, bytes_of};
use hyper::header::HeaderName;
use hyper::{Method, StatusCode};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// A node that has sent nothing for this long counts as failed. It sends a heartbeat at least every 10 seconds.
const MAX_SILENCE: Duration = Duration::from_secs(15);

/// Mean delay before a watch reconnects. It is random, so that the watchers of a failed node do not all arrive at once.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// What a [`Watch`] reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Whether puts include their values.
    pub values: bool,
    /// Whether the watch starts with a put for each existing key.
    pub initial: bool,
    /// The [`Watch::cursor`] of an earlier watch of the same prefixes. The watch resumes there and ignores `initial`.
    pub after: Option<String>,
}

/// An instruction for the caller's copy of the watched keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEvent {
    /// A key has a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value. `None` without [`WatchOptions::values`], for conflicting siblings, and for a large value.
        value: Option<Bytes>,
        /// The whole listing item, with fields such as `size`, `context`, `revision` and `versions`.
        item: Box<Item>,
    },
    /// A key has no value.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// The copy is up to date. This event recurs after each reconnection.
    Synced,
    /// Changes may have been missed. Clear the copy; all existing keys follow.
    Reset,
    /// The connection has ended, so the copy can be stale until the next [`Synced`](Self::Synced).
    Disconnected,
}

/// The changes of the keys with one or more prefixes.
///
/// A map to which all events are applied ends with the contents of the store. Rapid changes of a key may be merged, and
/// events may repeat.
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster) -> Result<(), dunlin_client::RequestError> {
/// use dunlin_client::{Watch, WatchEvent, WatchOptions};
///
/// let options = WatchOptions { values: true, initial: true, after: None };
/// let mut watch = Watch::start(&cluster, b"config/", options).await?;
/// let mut config = std::collections::BTreeMap::new();
/// loop {
///     match watch.next().await? {
///         WatchEvent::Put { key, value, .. } => drop(config.insert(key, value)),
///         WatchEvent::Delete { key } => drop(config.remove(&key)),
///         WatchEvent::Reset => config.clear(),
///         WatchEvent::Disconnected => println!("the copy can be stale"),
///         WatchEvent::Synced => println!("{} keys", config.len()),
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    cluster: Cluster,
    request: Request,
    cursor: Option<String>,
    connection: Option<Connection>,
}

/// One response in the `text/event-stream` format.
#[derive(Debug)]
struct Connection {
    body: ResponseBody,
    received: BytesMut,
    /// The number of bytes at the start of `received` in which no block ends.
    scanned: usize,
    /// When the connection counts as failed, if the client is waiting for bytes. It outlasts a canceled call.
    deadline: Option<Instant>,
}

impl Watch {
    /// Connects to a node. Fails like [`Cluster::send`].
    pub async fn start(cluster: &Cluster, prefix: &[u8], options: WatchOptions) -> Result<Watch, RequestError> {
        Watch::start_all(cluster, &[prefix], options).await
    }

    /// Like [`Self::start`], for 1 to 64 prefixes on one connection. They may overlap.
    pub async fn start_all(
        cluster: &Cluster,
        prefixes: &[&[u8]],
        options: WatchOptions,
    ) -> Result<Watch, RequestError> {
        // A request without a prefix would watch all keys.
        if prefixes.is_empty() {
            return Err(RequestError::invalid_argument("a watch needs at least one prefix"));
        }
        let mut request = Request::raw(Method::GET, "/watch");
        for prefix in prefixes {
            request = request.query_bytes("prefix", prefix);
        }
        let request =
            request.query("values", &options.values.to_string()).query("initial", &options.initial.to_string());
        let mut watch = Watch { cluster: cluster.clone(), request, cursor: options.after, connection: None };
        watch.connect().await?;
        Ok(watch)
    }

    /// Returns the position after the last event, from which [`WatchOptions::after`] resumes.
    pub fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }

    /// Waits for the next event, reconnecting for as long as that takes. Cancel-safe.
    ///
    /// Fails only with [`RequestError::Refused`], for example after the credentials were revoked.
    pub async fn next(&mut self) -> Result<WatchEvent, RequestError> {
        loop {
            let Some(connection) = &mut self.connection else {
                sleep(RECONNECT_DELAY.mul_f64(rand::random_range(0.5..1.5))).await;
                if let Err(error @ RequestError::Refused(_)) = self.connect().await {
                    return Err(error);
                }
                continue;
            };
            let url = connection.body.url.clone();
            let block = tokio::select! {
                biased;
                block = connection.next_block() => block,
                () = self.cluster.until_frozen(&url) => None,
            };
            let Some(block) = block else {
                self.connection = None;
                return Ok(WatchEvent::Disconnected);
            };
            let block = String::from_utf8_lossy(&block);
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name));
            let event = parse_event(field("event: "), field("data: "))?;
            self.cursor = field("id: ").map(str::to_owned).or(self.cursor.take());
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    async fn connect(&mut self) -> Result<(), RequestError> {
        let cursor = self.cursor.as_deref().unwrap_or_default();
        let request = self.request.clone().header(HeaderName::from_static("last-event-id"), cursor);
        let (response, body) = self.cluster.open(request).await?;
        if !response.status.is_success() {
            return Err(RequestError::Refused(Problem::parse(&response)));
        }
        self.connection = Some(Connection { body, received: BytesMut::new(), scanned: 0, deadline: None });
        Ok(())
    }
}

impl Connection {
    /// Returns the lines up to the next empty one, or `None` if the stream has ended, failed or become silent.
    async fn next_block(&mut self) -> Option<BytesMut> {
        loop {
            if let Some(end) = self.received.get(self.scanned..)?.windows(2).position(|pair| pair == b"\n\n") {
                return Some(self.received.split_to(std::mem::take(&mut self.scanned) + end + 2));
            }
            self.scanned = self.received.len().saturating_sub(1);
            let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + MAX_SILENCE);
            match timeout_at(deadline, self.body.next()).await.ok()? {
                Ok(Some(bytes)) if self.scanned < MAX_RESPONSE_BYTES => {
                    self.received.extend_from_slice(&bytes);
                    self.deadline = None;
                }
                // The timeout of one attempt is shorter than the time between two heartbeats.
                Err(ClientError::TimedOut { .. }) => {}
                _ => return None,
            }
        }
    }
}

/// Returns `None` for a heartbeat, and for an event that this client does not know.
fn parse_event(name: Option<&str>, data: Option<&str>) -> Result<Option<WatchEvent>, RequestError> {
    let data = data.unwrap_or_default();
    let invalid = |reason: &dyn std::fmt::Display| {
        RequestError::refused(StatusCode::OK, "", format!("invalid response: {reason}"))
    };
    let required = |key: Option<Vec<u8>>| key.map(Bytes::from).ok_or_else(|| invalid(&"an event has no key"));
    Ok(match name {
        Some("put") => {
            let item: Box<Item> = serde_json::from_str(data).map_err(|error| invalid(&error))?;
            Some(WatchEvent::Put { key: required(item.key_bytes())?, value: item.value_bytes().map(Bytes::from), item })
        }
        Some("delete") => {
            let DeletedKey { key, key_b64 } = serde_json::from_str(data).map_err(|error| invalid(&error))?;
            Some(WatchEvent::Delete { key: required(bytes_of(key.as_deref(), key_b64.as_deref()))? })
        }
        Some("synced") => Some(WatchEvent::Synced),
        Some("reset") => Some(WatchEvent::Reset),
        _ => None,
    })
}
