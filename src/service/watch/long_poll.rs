//! Long polling: a read that waits until its key differs from the client's copy.

use crate::auth::Caller;
use crate::kv::{GetRequest, KeyValueService, ReadResponse, ReadStatus, Reply};
use dunlin_core::replication::{ChangesCommand, ChangesExtent, Outcome, Positions, Wait, WatchedKeys};
use dunlin_model::base::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest wait that a client can request, in milliseconds.
pub const MAX_WAIT_MS: u64 = 600_000;

/// The longest wait of one request to the core, which keeps the request even if its client disconnects.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(15);

/// Time between two reads while changes cannot be followed. A read can work without a majority of the owners.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest wait for a value to expire. The expiry of a strong key depends on the clock of another node.
const MIN_EXPIRY_WAIT: Duration = Duration::from_millis(20);

/// Reads a key as soon as its state matches none of the request's `if_none_match` tags. A tag can also stand for a key
/// without a value. The status is `NotModified` if the key is unchanged after `wait`, or when `interrupted` completes.
///
/// The credentials are checked only with each read, so `interrupted` must complete when they are revoked.
pub async fn get_when_changed<'a>(
    service: &'a KeyValueService,
    caller: &Caller,
    request: GetRequest,
    wait: Duration,
    interrupted: impl Future<Output = ()>,
) -> Reply<ReadResponse<'a>> {
    let _counted = service.metrics().watches().start();
    let started = Instant::now();
    let mut deadline = started + wait;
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
        // A waiting request must not hold the value in memory.
        drop(reply);
        let watched = WatchedKeys::Key(service.place(request.key.clone()));
        tokio::select! {
            next = await_change(service, watched, positions.take(), started, deadline, expiry) => positions = next,
            () = &mut interrupted => deadline = Instant::now(),
        }
    }
}

/// Waits until a key may have changed since `after`, but not beyond `deadline` or the `expiry` of its value. Returns the
/// positions for the next call.
async fn await_change(
    service: &KeyValueService,
    keys: WatchedKeys,
    mut after: Option<Positions>,
    started: Instant,
    deadline: Instant,
    expiry: Option<WallTime>,
) -> Option<Positions> {
    let is_established = after.is_some();
    loop {
        let now = Instant::now();
        // The cluster time can jump, so the lifetime is computed again for each request.
        let lifetime = expiry.map_or(MAX_WAIT_MS, |at| at.0.saturating_sub(service.now().0).min(MAX_WAIT_MS));
        let until = deadline.min(now + Duration::from_millis(lifetime).max(MIN_EXPIRY_WAIT));
        let max_wait = if is_established { MAX_REQUEST_WAIT } else { FALLBACK_INTERVAL };
        let timeout_ms = until.saturating_duration_since(now).min(max_wait).as_millis() as u64 + 1;
        let command = ChangesCommand {
            keys: keys.clone(),
            after,
            wait: Wait::ForChange,
            timeout_ms,
            get_options: BTreeMap::new(),
        };
        let Outcome::Changes(changes) = service.core().changes(command).await else {
            sleep_until(until.min(spread_read().max(now + FALLBACK_INTERVAL))).await;
            return None;
        };
        if changes.extent == ChangesExtent::Unknown && is_established {
            // New long polls are already spread by their arrival, and may have begun without a node that was only late.
            sleep_until(until.min(spread_read()).min(Instant::now() + started.elapsed())).await;
        }
        after = Some(changes.positions);
        if changes.extent != ChangesExtent::All || !changes.keys.is_empty() || Instant::now() >= until {
            return after;
        }
    }
}

/// Returns a random time for the next read. A failure or a new layout affects many long polls at once.
fn spread_read() -> Instant {
    Instant::now() + FALLBACK_INTERVAL.mul_f64(rand::random())
}
