//! A follower's copy of the watched entries of one node's change log.

use super::entries::Entries;
use super::recording::SWEEP_INTERVAL;
use super::session::{Item, Session};
use crate::control::View;
use crate::replication::{KeyPattern, LogPosition, LogRequest, LogUpdate, NodePosition, SessionBatch, WatchMessage};
use dunlin_model::base::{Key, NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The follower ends a subscription, or a whole session, when no request has needed it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of entries of a pattern that stay after all requests have read them. In the node's log, busier patterns displace
/// the entries of a quiet one.
pub(super) const KEPT_ENTRIES: usize = 1_000;

/// Time between two requests that keep a session from expiring.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(240);

/// Maximum size of the patterns in bytes. Requests for further ones fail.
const MAX_PATTERN_BYTES: usize = LogRequest::MAX_QUEUED_BYTES / 2;

/// The health of a node that has been down, or has owed a response, for at least the given time.
const SILENCE: [(Duration, Health); 3] = [
    (Duration::from_secs(60), Health::Lost),
    (Duration::from_secs(4), Health::Absent),
    (Duration::from_secs(3), Health::Unreachable),
];

/// How far watches still count on a node. Each level includes the consequences of the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Responsive,
    /// The node does not count toward majorities, and watches do not wait for it to confirm their subscriptions.
    Unreachable,
    /// The node no longer delays the switch to a single replica, which costs two resets.
    Absent,
    /// The node counts as a gap (gap rule). The time before this exceeds that of a restart.
    Lost,
}

/// The copy of a change log, and the state of the exchange with its node.
#[derive(Debug)]
pub(super) struct Source {
    entries: Entries<Subscription>,
    /// The copy has the entries of all confirmed subscriptions up to here. The default until the first response.
    end: LogPosition,
    /// The ids of the logs that this one continues.
    predecessors: Vec<u64>,
    session: Session<LogRequest>,
    /// The number of requests of the session that have no response yet.
    awaited: usize,
    /// The node's process when the copy was started.
    boot_id: Option<u64>,
    is_up: bool,
    health: Health,
    /// The last time at which the node responded, or was up and owed no response.
    last_responsive: Time,
    last_needed: Time,
    last_sweep: Time,
    last_renewal: Time,
}

#[derive(Debug, Clone, Default)]
struct Subscription {
    /// From this offset on, the copy has all entries that the node could provide.
    served_from: Option<u64>,
    /// The offset of the request in flight.
    requested_from: Option<u64>,
    /// The lowest offset that a request has needed since the last sweep, or else the end of the copy at that sweep.
    needed_from: u64,
    last_needed: Time,
}

impl Source {
    /// Creates an empty copy that uses the session with the id `session`.
    pub(super) fn new(now: Time, session: u64, boot_id: Option<u64>, max_bytes: usize) -> Source {
        Source {
            entries: Entries::new(max_bytes),
            end: LogPosition::default(),
            predecessors: Vec::new(),
            session: Session::new(session),
            awaited: 0,
            boot_id,
            is_up: true,
            health: Health::Responsive,
            last_responsive: now,
            last_needed: now,
            last_sweep: now,
            last_renewal: now,
        }
    }

    /// Notes that the node has been down since `time`, before the copy was started.
    pub(super) fn set_down_since(&mut self, time: Time) {
        self.last_responsive = time;
    }

    pub(super) fn session(&self) -> u64 {
        self.session.id()
    }

    pub(super) fn boot_id(&self) -> Option<u64> {
        self.boot_id
    }

    pub(super) fn health(&self) -> Health {
        self.health
    }

    pub(super) fn end(&self) -> LogPosition {
        self.end
    }

    /// Returns whether the node has owed a response, and has sent nothing, for `time`.
    pub(super) fn is_silent_for(&self, now: Time, time: Duration) -> bool {
        self.awaited > 0 && now >= self.last_responsive + time
    }

    pub(super) fn is_needed(&self, now: Time) -> bool {
        now.since(self.last_needed) < IDLE_TIMEOUT
    }

    /// Updates the health of `node`, whose log this is. Returns whether the waiting requests must be checked again.
    pub(super) fn update_health(&mut self, now: Time, view: &View, node: NodeId) -> bool {
        let is_up = view.is_up(node);
        if is_up && self.awaited == 0 {
            self.last_responsive = now;
        }
        let silence = SILENCE.iter().find(|(time, _)| now.since(self.last_responsive) >= *time);
        let mut health = silence.map_or(Health::Responsive, |(_, health)| *health);
        if !is_up {
            health = health.max(Health::Unreachable);
        }
        let has_changed = health != self.health || is_up != self.is_up;
        self.health = health;
        self.is_up = is_up;
        has_changed
    }

    /// Starts or continues to copy the entries of `pattern` from the offset `from`, or from the present if that is `u64::MAX`.
    /// Returns whether the copy has all of them that the node can provide.
    pub(super) fn subscribe(&mut self, now: Time, pattern: &KeyPattern, from: u64) -> bool {
        self.last_needed = now;
        if self.entries.pattern_bytes() >= MAX_PATTERN_BYTES && self.entries.state(pattern).is_none() {
            return false;
        }
        let subscription = self.entries.track(pattern, None);
        subscription.last_needed = now;
        subscription.needed_from = subscription.needed_from.min(from);
        if subscription.served_from.is_some_and(|served| served <= from) {
            return true;
        }
        if subscription.requested_from.is_none() && self.is_up {
            subscription.requested_from = Some(from);
            self.session.push(LogRequest::Subscribe(pattern.clone(), from));
            self.await_response(now);
        }
        false
    }

    /// Asks where the log ends. Entries of other patterns advance it without a message.
    pub(super) fn request_end(&mut self, now: Time) {
        self.session.push(LogRequest::End);
        self.await_response(now);
    }

    fn await_response(&mut self, now: Time) {
        if self.awaited == 0 && self.is_up {
            self.last_responsive = now;
        }
        self.awaited += 1;
    }

    /// Returns the message that must be sent to the node now, if any.
    pub(super) fn take_due(&mut self) -> Option<WatchMessage> {
        if !self.is_up {
            return None;
        }
        self.session.take_due().map(WatchMessage::Requests)
    }

    pub(super) fn on_tick(&mut self, now: Time) {
        if now.since(self.last_sweep) >= SWEEP_INTERVAL {
            self.sweep(now);
        }
        if now.since(self.last_renewal) >= RENEWAL_INTERVAL && self.is_up {
            self.last_renewal = now;
            self.request_end(now);
        }
        self.session.on_tick();
    }

    /// Ends the subscriptions that no request needs, and removes old entries that all requests have read. A later request for
    /// such entries subscribes again.
    fn sweep(&mut self, now: Time) {
        self.last_sweep = now;
        self.entries.retain(|pattern, subscription, _| {
            if now.since(subscription.last_needed) < IDLE_TIMEOUT || subscription.requested_from.is_some() {
                return true;
            }
            if subscription.served_from.is_some() {
                self.session.push(LogRequest::Unsubscribe(pattern.clone()));
            }
            false
        });
        self.entries.trim(KEPT_ENTRIES, |subscription, kept_from| {
            let needed_from = std::mem::replace(&mut subscription.needed_from, self.end.offset);
            // The response in flight declares the entries that precede it complete.
            let limit = if subscription.requested_from.is_some() { 0 } else { needed_from.min(kept_from) };
            subscription.served_from = subscription.served_from.map(|served| served.max(limit));
            limit
        });
    }

    /// Applies a batch of the log with the id `log`, and returns its new items. Returns `None` if the session must end.
    pub(super) fn on_updates(&mut self, now: Time, log: u64, batch: SessionBatch<LogUpdate>) -> Option<Vec<LogUpdate>> {
        if self.end.log != 0 && self.end.log != log {
            return None;
        }
        let updates = self.session.receive(batch)?;
        self.end.log = log;
        self.last_responsive = now;
        let mut entries = Vec::new();
        for update in &updates {
            match update {
                LogUpdate::Predecessors(logs) => self.predecessors.clone_from(logs),
                LogUpdate::Entry(offset, key) => {
                    entries.push((*offset, key));
                    self.end.offset = self.end.offset.max(offset.saturating_add(1));
                }
                LogUpdate::Subscribed { pattern, start, end } => {
                    let requested = self.entries.state_mut(pattern)?.requested_from.take()?;
                    self.entries.track(pattern, Some(*start)).served_from = Some(requested.min(*start));
                    self.on_response(*end);
                }
                LogUpdate::End(end) => self.on_response(*end),
            }
        }
        self.entries.extend(entries);
        Some(updates)
    }

    fn on_response(&mut self, end: u64) {
        self.awaited = self.awaited.saturating_sub(1);
        self.end.offset = self.end.offset.max(end);
    }

    /// Returns up to `limit` keys of `patterns` from `position` on, and advances it past them. If entries are missing, marks
    /// the gap, continues at the end and returns `None`.
    pub(super) fn read(&self, patterns: &[KeyPattern], position: &mut NodePosition, limit: usize) -> Option<Vec<Key>> {
        let LogPosition { log, offset } = position.next;
        let is_same_log = log == self.end.log || self.predecessors.contains(&log);
        let mut found = BTreeMap::new();
        for pattern in patterns {
            let Some(unread) = self.entries.since(pattern, offset).filter(|_| is_same_log) else {
                *position = NodePosition { next: self.end, has_gap: true };
                return None;
            };
            found.extend(unread.take(limit.saturating_add(1)));
        }
        // A cursor from another node can be ahead of this copy.
        let next = found.keys().nth(limit).copied().unwrap_or(offset.max(self.end.offset));
        position.next = LogPosition { log: self.end.log, offset: next };
        Some(found.into_values().take(limit).collect())
    }
}
