//! Long polling: a read that waits until its key differs from the client's copy.

use crate::auth::Caller;
use crate::service::{GetRequest, KeyValueService, ReadResponse, ReadStatus, Reply};
use dunlin_core::replication::{ChangesCommand, Outcome, Positions, Wait, WatchedKeys};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest wait that a client can request, in milliseconds.
pub const MAX_WAIT_MS: u64 = 600_000;

/// Time between two reads while no change is reported. Each read also checks the caller's credentials.
const REREAD_INTERVAL: Duration = Duration::from_secs(3);

/// Time between two reads while changes cannot be followed. A sloppy read works without a majority of the owners.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest wait for a value to expire. The expiry of a strong key depends on the clock of another node.
const MIN_EXPIRY_WAIT: Duration = Duration::from_millis(20);

/// Reads a key as soon as its state matches none of the request's `if_none_match` tags. A tag can also stand for a key
/// without a value. The status is `NotModified` if the key is unchanged after `wait`, or when `interrupted` completes.
pub async fn get_when_changed<'a>(
    service: &'a KeyValueService,
    caller: &Caller,
    request: GetRequest,
    wait: Duration,
    interrupted: impl Future<Output = ()>,
) -> Reply<ReadResponse<'a>> {
    let _counted = service.metrics().watches().start();
    let mut deadline = Instant::now() + wait;
    let mut positions = None;
    tokio::pin!(interrupted);
    loop {
        let caller = service.authenticator().resolve(caller.credential(), service.now());
        let mut reply = service.get(&caller, request.clone()).await;
        let Some(read) = reply.result.as_mut().ok().filter(|read| service.is_unchanged(read, &request.preconditions))
        else {
            return reply;
        };
        if Instant::now() >= deadline {
            if read.status == ReadStatus::Ok {
                read.status = ReadStatus::NotModified { context: read.context([]) };
            }
            return reply;
        }
        let expiry = read.view.values.iter().filter_map(|value| value.content.expires_at).min();
        let lifetime = expiry.map_or(wait, |at| Duration::from_millis(at.0.saturating_sub(service.now().0)));
        let until = deadline.min(Instant::now() + lifetime.clamp(MIN_EXPIRY_WAIT, REREAD_INTERVAL));
        // A waiting request must not hold the value in memory.
        drop(reply);
        let watched = WatchedKeys::Key(service.place(request.key.clone()));
        tokio::select! {
            next = await_change(service, watched, positions.take(), until) => positions = next,
            () = &mut interrupted => deadline = Instant::now(),
        }
    }
}

/// Waits until a key may have changed since `after`, but not beyond `until`. Returns the positions for the next call.
async fn await_change(
    service: &KeyValueService,
    keys: WatchedKeys,
    after: Option<Positions>,
    until: Instant,
) -> Option<Positions> {
    let retry_at = until.min(Instant::now() + FALLBACK_INTERVAL);
    let timeout = if after.is_some() { until } else { retry_at }.saturating_duration_since(Instant::now());
    let timeout_ms = timeout.as_millis() as u64 + 1;
    match service
        .core()
        .changes(ChangesCommand { keys, after, wait: Wait::ForChange, timeout_ms, get_quorums: BTreeMap::new() })
        .await
    {
        Outcome::Changes(changes) => Some(changes.positions),
        _ => {
            sleep_until(retry_at).await;
            None
        }
    }
}
