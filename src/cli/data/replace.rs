//! Replaces the values of one key with those of an imported record, whatever the settings of its namespace.
//!
//! The first value is a conditional write without a context. Such a write supersedes all current values, and
//! `blind_writes` does not apply to it. Each further value becomes a sibling: that of an eventual key by a context that covers
//! no value, and that of a strong key by `as_sibling`.

use super::entry::{Content, Entry, Expiry, Sibling};
use super::session::{Session, describe_problem};
use dunlin_api::{LOCK_TYPE, header};
use dunlin_client::{Request, Response, StatusCode};
use dunlin_model::base::limits::MAX_SIBLINGS;
use dunlin_service::kv::{MAX_METADATA_FIELDS, MAX_TTL_MS, StoredHeaders, ValueAttributes};
use hyper::header::{CONTENT_TYPE, HeaderName, IF_MATCH, IF_NONE_MATCH};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime};

/// Maximum number of conditional writes for the first value. More than two are needed only if other clients create and
/// delete the key at the same time.
const MAX_CONDITIONAL_WRITES: usize = 8;

/// Maximum number of times that all values of a key are written.
const MAX_ROUNDS: usize = 4;

/// The outcome for a key that did not fail.
pub(super) enum Replaced {
    Completely,
    /// The key has several values, but the namespace returns only the newest.
    NewestOnly,
    /// All values had expired, so nothing was written.
    Expired,
}

pub(super) enum ReplaceError {
    /// This key was refused.
    Key(String),
    /// The key cannot hold the values, because it is a counter or they are too many. Every retry fails too.
    Unfit(String),
    /// The cluster cannot take any writes.
    Cluster(String),
}

/// One round of writes to a key.
struct KeyWriter<'a> {
    session: &'a Session,
    key: &'a [u8],
    /// The cluster time at one instant.
    started: (SystemTime, Instant),
    /// Whether any request was sent more than once.
    has_repeated: AtomicBool,
}

/// Makes the unexpired values of `entry` the only values of its key. Each must be inline or have an upload.
pub(super) async fn replace(session: &Session, entry: &Entry) -> Result<Replaced, ReplaceError> {
    let key = entry.key.as_slice();
    let now = session.now().await.map_err(|error| ReplaceError::Cluster(error.to_string()))?;
    let started = (now, Instant::now());
    let live: Vec<&Sibling> = entry.siblings.iter().filter(|one| one.is_live_at(now)).collect();
    // An upload can be completed only once, so another round would remove its value.
    let max_rounds = if live.iter().all(|one| one.inline().is_some()) { MAX_ROUNDS } else { 1 };
    for Sibling { content_type, metadata, headers, .. } in &live {
        StoredHeaders::new(headers.clone()).map_err(|error| ReplaceError::Key(format!("invalid headers: {error}")))?;
        let checked = ValueAttributes::of_exported(Some(content_type), metadata.clone(), None);
        checked.map_err(|error| ReplaceError::Key(format!("the content type or metadata {error}")))?;
    }
    let mut rounds = 0;
    loop {
        let writer = KeyWriter { session, key, started, has_repeated: AtomicBool::new(false) };
        let outcome = writer.write_all(&live).await;
        rounds += 1;
        // A repeated write may have been applied twice and left an extra sibling, which the next round supersedes.
        let is_final = matches!(outcome, Err(ReplaceError::Cluster(_))) || !writer.has_repeated.into_inner();
        if is_final || rounds == max_rounds {
            return outcome;
        }
    }
}

impl KeyWriter<'_> {
    async fn write_all(&self, live: &[&Sibling]) -> Result<Replaced, ReplaceError> {
        let key = self.key;
        if let [newest, older @ ..] = live
            && !older.is_empty()
            && has_one_value(&self.send(|| Request::head(key)).await?)
        {
            self.write_first(newest).await?;
            return self.add_to_strong_key(older).await;
        }
        // Oldest first, so that the order by modification time is preserved.
        let mut siblings = live.iter().take(MAX_SIBLINGS).rev();
        let Some(oldest) = siblings.next() else { return Ok(Replaced::Expired) };
        self.write_first(oldest).await?;
        for sibling in siblings {
            // No sibling has this id, so the response is a 404 whose context covers no value.
            let absent = self.send(|| Request::head(key).query("sibling", "none")).await?;
            let context = absent.context().ok_or_else(|| refused(&absent))?;
            // Equal values remain separate siblings only if their writes are conditional.
            let has_equal = live.iter().filter(|other| other.inline() == sibling.inline()).count() > 1;
            let write = || {
                let request = self.put(sibling).context(context);
                if has_equal { request.header(IF_MATCH, "*") } else { request }
            };
            succeeded(&self.send(write).await?)?;
        }
        if live.len() > MAX_SIBLINGS {
            let all = live.len();
            return Err(ReplaceError::Unfit(format!(
                "only the newest {MAX_SIBLINGS} of its {all} siblings were written"
            )));
        }
        let is_resolved = live.len() > 1 && self.send(|| Request::head(key)).await?.status == StatusCode::OK;
        Ok(if is_resolved { Replaced::NewestOnly } else { Replaced::Completely })
    }

    async fn add_to_strong_key(&self, older: &[&Sibling]) -> Result<Replaced, ReplaceError> {
        for (written, sibling) in (1..).zip(older) {
            let response = self.send(|| self.put(sibling).query("as_sibling", "true")).await?;
            if response.status.is_client_error() {
                return Err(ReplaceError::Unfit(format!(
                    "only the newest {written} of its {} siblings were written, and the others remain in the file: {}",
                    older.len() + 1,
                    describe_problem(&response)
                )));
            }
            succeeded(&response)?;
        }
        Ok(Replaced::Completely)
    }

    async fn write_first(&self, sibling: &Sibling) -> Result<(), ReplaceError> {
        for condition in [IF_NONE_MATCH, IF_MATCH].iter().cycle().take(MAX_CONDITIONAL_WRITES) {
            let response = self.send(|| self.put(sibling).header(condition.clone(), "*")).await?;
            if response.code().is_some_and(|code| code == "wrong_type") {
                return self.reset_counter(sibling).await;
            }
            if response.status != StatusCode::PRECONDITION_FAILED {
                return succeeded(&response);
            }
            if has_one_value(&response) && is_lock(&self.send(|| Request::head(self.key)).await?) {
                return Err(ReplaceError::Key("it is a held lock, which would get a second holder".into()));
            }
        }
        Err(ReplaceError::Key("other clients keep creating and deleting the key".into()))
    }

    /// Unlike an increment, a reset is safe to repeat. The increments that it misses would count twice.
    async fn reset_counter(&self, sibling: &Sibling) -> Result<(), ReplaceError> {
        // A reset skips the replicas that are down, whereas this read fails until all are up.
        self.send(|| Request::head(self.key).query("r", "all").query("sloppy", "false")).await?;
        let response = self.send(|| self.put(sibling).query("reset", "true").query("r", "all")).await?;
        if matches!(response.status, StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE) {
            return Err(ReplaceError::Unfit(describe_problem(&response)));
        }
        succeeded(&response)
    }

    fn put(&self, sibling: &Sibling) -> Request {
        let (time, instant) = self.started;
        let request = put(self.key, sibling);
        match ttl_of(&sibling.expiry, time + instant.elapsed()) {
            Some(ttl) => request.query("ttl", &ttl),
            None => request,
        }
    }

    async fn send(&self, request: impl Fn() -> Request) -> Result<Response, ReplaceError> {
        let mut attempts = 0;
        let counted = || {
            attempts += 1;
            self.session.with_options(request())
        };
        let response = self.session.send(counted).await;
        self.has_repeated.fetch_or(attempts > 1, Ordering::Relaxed);
        response.map_err(|error| ReplaceError::Cluster(error.to_string()))
    }
}

/// Returns whether the response to a HEAD of a strong key shows a lock. Nodes of release 0.4.0 return a lock as a value.
fn is_lock(head: &Response) -> bool {
    head.status == StatusCode::UNPROCESSABLE_ENTITY || head.header("content-type") == Some(LOCK_TYPE)
}

/// Returns whether ordinary writes give the key of a read no siblings.
fn has_one_value(read: &Response) -> bool {
    read.header(header::CONSISTENCY) == Some("strong") || read.header(header::TYPE) == Some("counter")
}

fn succeeded(response: &Response) -> Result<(), ReplaceError> {
    if !response.status.is_success() {
        return Err(refused(response));
    }
    Ok(())
}

fn refused(response: &Response) -> ReplaceError {
    let problem = describe_problem(response);
    match response.status {
        StatusCode::INSUFFICIENT_STORAGE => ReplaceError::Cluster(problem),
        StatusCode::PAYLOAD_TOO_LARGE => ReplaceError::Key(format!("{problem}; raise limits.max_value_bytes")),
        _ => ReplaceError::Key(problem),
    }
}

/// Returns the `ttl` of a write for `expiry`.
pub(super) fn ttl_of(expiry: &Expiry, now: SystemTime) -> Option<String> {
    match expiry {
        Expiry::Never => Some("none".into()),
        Expiry::At(at) => {
            let left = at.duration_since(now).unwrap_or_default();
            Some(format!("{}ms", left.as_millis().clamp(1, MAX_TTL_MS.into())))
        }
        Expiry::Ttl(ttl) => ttl.clone(),
    }
}

/// Returns whether a write can have `metadata` as ordinary fields.
pub(super) fn fits_headers(metadata: &BTreeMap<String, String>) -> bool {
    metadata.len() <= MAX_METADATA_FIELDS && metadata.values().all(|value| value.trim_ascii() == value)
}

/// Empties `metadata` and returns the value of [`header::EXPORTED_METADATA`], if one header per field would be refused
/// or lose spaces.
pub(super) fn take_exported_metadata(metadata: &mut BTreeMap<String, String>) -> Option<String> {
    if fits_headers(metadata) {
        return None;
    }
    Some(serde_json::json!(std::mem::take(metadata)).to_string())
}

/// Builds the write of one value, without its expiry.
fn put(key: &[u8], sibling: &Sibling) -> Request {
    if let Content::InParts { upload: Some(upload), .. } = &sibling.content {
        return upload.completion();
    }
    let value = sibling.inline().cloned().unwrap_or_default();
    let mut request = Request::put(key, value).header(CONTENT_TYPE, &sibling.content_type);
    let mut metadata = sibling.metadata.clone();
    if let Some(exported) = take_exported_metadata(&mut metadata) {
        request = request.header(header::EXPORTED_METADATA, &exported);
    }
    // `replace` has checked that the names are valid.
    let metadata = metadata.iter().map(|(name, value)| (format!("{}{name}", header::META_PREFIX), value.clone()));
    for (name, value) in metadata.chain(sibling.headers.clone()) {
        if let Ok(name) = HeaderName::try_from(name) {
            request = request.header(name, &value);
        }
    }
    request
}
