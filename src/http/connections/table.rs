//! The open connections of all threads, and the limits on their number and on their unread responses.

use super::activity::{Activity, Eviction, Stage, per_tenant, sort_for_shedding};
use dunlin_model::base::Tenant;
use dunlin_runtime::fairness::lock;
use dunlin_service::auth::Caller;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// One in this many connections is shed at a time, so that a flood does not cost a scan of the table per connection.
const SHED_RATIO: usize = 64;

/// How long a new connection waits for a shed one to close. A request in progress is completed first.
const SHED_TIMEOUT: Duration = Duration::from_millis(250);

/// A client that has read nothing for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Above this multiple of the limit, unread responses are dropped even if their clients are not stalled.
const HARD_LIMIT_FACTOR: usize = 2;

/// The open connections of one listener.
#[derive(Debug)]
pub(crate) struct ConnectionTable {
    /// Each open connection holds one permit.
    permits: Arc<Semaphore>,
    capacity: u32,
    entries: Mutex<HashMap<u64, Arc<Entry>>>,
    next_id: AtomicU64,
    /// The total size of the responses that are waiting for their clients to read.
    unread_bytes: AtomicUsize,
    max_unread_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    activity: Mutex<Activity>,
    shed: Notify,
    /// Wakes a handler that waits for a change of keys. `shed` wakes only the connection's own loop.
    interrupt: Notify,
}

/// A connection's place in the table. Dropping it frees the place.
#[derive(Debug)]
pub(crate) struct Connection {
    table: Arc<ConnectionTable>,
    id: u64,
    entry: Arc<Entry>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionTable {
    pub(crate) fn new(max_connections: usize, max_unread_bytes: usize) -> Arc<ConnectionTable> {
        let capacity = u32::try_from(max_connections).unwrap_or(u32::MAX);
        Arc::new(ConnectionTable {
            permits: Arc::new(Semaphore::new(capacity as usize)),
            capacity,
            entries: Mutex::default(),
            next_id: AtomicU64::new(0),
            unread_bytes: AtomicUsize::new(0),
            max_unread_bytes,
        })
    }

    /// Returns whether the next connection would displace another one.
    pub(crate) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Adds a connection from `address`, shedding others if the table is full. Returns `None` if none closes in time.
    pub(crate) async fn register(self: &Arc<Self>, address: Option<IpAddr>) -> Option<Arc<Connection>> {
        let permits = || Arc::clone(&self.permits);
        let permit = match permits().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) if self.shed() == 0 && self.is_full() => return None,
            Err(_) => tokio::time::timeout(SHED_TIMEOUT, permits().acquire_owned()).await.ok()?.ok()?,
        };
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let activity = Activity::new(address, Instant::now()).into();
        let entry = Arc::new(Entry { activity, shed: Notify::new(), interrupt: Notify::new() });
        lock(&self.entries).insert(id, Arc::clone(&entry));
        Some(Arc::new(Connection { table: Arc::clone(self), id, entry, _permit: permit }))
    }

    /// Asks the least useful connections to close, and returns their number.
    pub(crate) fn shed(&self) -> usize {
        let mut candidates = self.snapshot();
        let wanted = candidates.len().div_ceil(SHED_RATIO);
        let tenants = per_tenant(&candidates, |_| 1);
        let half = candidates.len() / 2;
        // A connection that was shed during a request is already closing, unless its client has stalled since.
        candidates.retain(|(activity, _)| !activity.is_shed || activity.is_waiting_for_client());
        sort_for_shedding(&mut candidates, Instant::now());
        candidates.truncate(wanted);
        for (Activity { tenant, .. }, entry) in &candidates {
            entry.shed((*tenant != Tenant::SYSTEM && tenants.held(*tenant) > half).then_some(Eviction::OverShare));
        }
        candidates.len()
    }

    /// Closes the connections with a request in progress whose caller `is_revoked`.
    pub(crate) fn evict_revoked(&self, is_revoked: impl Fn(&Caller) -> bool) {
        for (activity, entry) in self.snapshot() {
            if activity.stage != Stage::AwaitingRequest
                && !activity.may_await_confirmation()
                && is_revoked(&activity.caller)
            {
                entry.shed(Some(Eviction::Revoked));
            }
        }
    }

    /// Waits until all connections have closed or `timeout` has passed.
    pub(crate) async fn wait_until_empty(&self, timeout: Duration) {
        // Connections that are still open after the timeout are closed later.
        let _ = tokio::time::timeout(timeout, self.permits.acquire_many(self.capacity)).await;
    }

    /// Sheds the connections whose clients have read nothing for longest, until the unread responses fit their limit.
    /// The tenant with the most unread bytes comes first.
    fn shed_unread(&self) {
        let mut blocked = self.snapshot();
        blocked.retain(|(activity, _)| activity.charged_bytes > 0 && activity.blocked_since.is_some());
        let tenants = per_tenant(&blocked, |activity| activity.charged_bytes);
        blocked.sort_by_key(|(activity, _)| {
            (Reverse((tenants.held(activity.tenant), tenants.held_alone(activity.tenant))), activity.blocked_since)
        });
        for (activity, entry) in blocked {
            let is_stalled = activity.blocked_since.is_some_and(|since| since.elapsed() >= STALLED_AFTER);
            let factor = if is_stalled { 1 } else { HARD_LIMIT_FACTOR };
            if self.unread_bytes.load(Ordering::Relaxed) <= self.max_unread_bytes.saturating_mul(factor) {
                return;
            }
            // Released now, so that other threads do not shed further connections for the same bytes.
            self.release(&mut lock(&entry.activity));
            entry.shed(None);
        }
    }

    /// Stops counting a connection's response.
    fn release(&self, activity: &mut Activity) {
        activity.response_bytes = 0;
        if activity.charged_bytes > 0 {
            self.unread_bytes.fetch_sub(std::mem::take(&mut activity.charged_bytes), Ordering::Relaxed);
        }
    }

    fn snapshot(&self) -> Vec<(Activity, Arc<Entry>)> {
        lock(&self.entries).values().map(|entry| (lock(&entry.activity).clone(), Arc::clone(entry))).collect()
    }
}

impl Entry {
    fn shed(&self, eviction: Option<Eviction>) {
        let mut activity = lock(&self.activity);
        activity.is_shed = true;
        activity.eviction = activity.eviction.or(eviction);
        self.shed.notify_one();
        self.interrupt.notify_waiters();
    }
}

impl Connection {
    /// Resolves each time the table asks this connection to close. Cancel-safe.
    pub(crate) async fn shed(&self) {
        self.entry.shed.notified().await;
    }

    /// Completes once the table has asked this connection to close, also if it did so before the call.
    pub(super) async fn until_shed(&self) {
        let interrupted = self.entry.interrupt.notified();
        if !self.activity().is_shed {
            interrupted.await;
        }
    }

    /// Completes once the connection has waited `timeout` for the headers of one request. Time before `start` does not
    /// count. A busy connection sets one timer per `timeout`, whereas hyper would set one per request.
    pub(crate) async fn header_timeout(&self, start: Instant, timeout: Duration) {
        let mut since = start;
        loop {
            tokio::time::sleep_until(since + timeout).await;
            since = match self.awaiting_request_since() {
                Some(since) if since.elapsed() >= timeout => return,
                Some(since) => since,
                None => Instant::now(),
            };
        }
    }

    fn awaiting_request_since(&self) -> Option<Instant> {
        let activity = self.activity();
        (activity.stage == Stage::AwaitingRequest).then_some(activity.since)
    }

    pub(crate) fn eviction(&self) -> Option<Eviction> {
        self.activity().eviction
    }

    pub(super) fn caller(&self) -> Caller {
        self.activity().caller.clone()
    }

    pub(super) fn set_caller(&self, caller: &Caller) {
        let mut activity = self.activity();
        activity.caller = caller.clone();
        activity.tenant = caller.tenant();
    }

    pub(crate) fn stage(&self) -> Stage {
        self.activity().stage
    }

    /// Returns whether the next step is the client's.
    pub(crate) fn is_waiting_for_client(&self) -> bool {
        self.activity().is_waiting_for_client()
    }

    /// Returns whether nothing has been sent or done for the current request, if there is one.
    pub(crate) fn can_refuse(&self) -> bool {
        let activity = self.activity();
        matches!(activity.stage, Stage::AwaitingRequest | Stage::ReceivingBody) && activity.blocked_since.is_none()
    }

    /// Records that the headers of a request have arrived.
    pub(crate) fn on_request<B>(&self, request: &hyper::Request<B>) {
        let mut activity = self.activity();
        activity.is_admin_change = request.uri().path().starts_with("/admin/") && !request.method().is_safe();
        activity.stage = Stage::Processing;
        activity.since = Instant::now();
        activity.caller = Caller::Unauthenticated;
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        self.activity().stage = stage;
    }

    /// Records the next chunk of the response. The previous chunk has been sent, except for a small remainder.
    pub(super) fn on_chunk(&self, bytes: usize) {
        let mut activity = self.activity();
        self.table.release(&mut activity);
        activity.response_bytes = bytes;
    }

    /// Records that a write is waiting for the client. Only then does the response count toward the limit, so that
    /// the usual request touches no shared counter.
    pub(super) fn on_blocked(&self) {
        let mut activity = self.activity();
        activity.blocked_since.get_or_insert_with(Instant::now);
        let bytes = activity.response_bytes;
        if activity.charged_bytes > 0 || bytes == 0 {
            return;
        }
        activity.charged_bytes = bytes;
        let total = self.table.unread_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        drop(activity);
        if total > self.table.max_unread_bytes {
            self.table.shed_unread();
        }
    }

    /// Records that a write has succeeded.
    pub(super) fn on_written(&self) {
        self.activity().blocked_since = None;
    }

    /// Records that the kernel has taken everything that was written.
    pub(super) fn on_flushed(&self) {
        let mut activity = self.activity();
        activity.blocked_since = None;
        self.table.release(&mut activity);
        if activity.stage == Stage::Flushing {
            activity.stage = Stage::AwaitingRequest;
            activity.since = Instant::now();
        }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        lock(&self.entry.activity)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.table.release(&mut self.activity());
        lock(&self.table.entries).remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn header_timeout_starts_after_the_last_response() {
        let connection = ConnectionTable::new(1, 0).register(None).await.unwrap();
        let start = Instant::now();
        let slow_request = async {
            connection.on_request(&hyper::Request::new(()));
            tokio::time::sleep(Duration::from_secs(25)).await;
            connection.set_stage(Stage::Flushing);
            connection.on_flushed();
        };
        tokio::join!(slow_request, connection.header_timeout(start, Duration::from_secs(10)));
        assert_eq!(start.elapsed().as_secs(), 35);
    }
}
