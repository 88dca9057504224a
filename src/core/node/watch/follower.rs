//! Handles the requests of the watches on this node, and all messages about change logs.

use super::change_log::ChangeLog;
use super::copies::{Copies, FollowerContext};
use super::recording::TICK_INTERVAL;
use super::requests::{Request, Requests};
use super::scope::ScopeNodes;
use crate::control::View;
use crate::node::context::Effect;
use crate::replication::{
    ChangesCommand, ChangesExtent, Failure, LogPosition, LogUpdate, Outcome, SessionBatch, Wait, WatchMessage,
};
use dunlin_model::base::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of waiting requests. Each watch has at most one. It covers the shares that the runtime gives to tenants.
const MAX_WAITING: usize = 65_536;

/// When all requests must be checked, the thread pauses for other work after this many.
const MAX_CHECKS: usize = 128;
const CHECK_PAUSE: Duration = Duration::from_millis(1);

/// Between the barriers of a backup, entries are acknowledged after this time, so that they arrive in fewer messages.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(25);

/// Follows the change logs while this node has watches. It keeps no state for a watch between two requests, so a watcher
/// that stops reading costs nothing here. A request is checked only when one of its keys, the layout or the health of a node
/// changes, and at its deadline.
#[derive(Debug)]
pub(crate) struct Follower {
    /// This node's own log, from which all followers are served.
    log: ChangeLog,
    copies: Copies,
    waiting: Requests,
    /// The id of the barrier of each waiting request with [`Wait::ForBarrier`].
    barriers: BTreeMap<u64, u64>,
    next_tick: Time,
    /// The requests that have not been checked since the last event that affects all of them.
    unchecked: Vec<u64>,
    /// When the next of them are checked.
    next_check: Time,
    is_last_request_barrier: bool,
    /// When the delayed acknowledgements are sent.
    acknowledge_at: Time,
}

impl Follower {
    pub(crate) fn new(log: ChangeLog, view: &View) -> Follower {
        let copies = Copies::new(log.clone(), view.layout());
        Follower {
            log,
            copies,
            waiting: Requests::default(),
            barriers: BTreeMap::new(),
            next_tick: Time::NEVER,
            unchecked: Vec::new(),
            next_check: Time::NEVER,
            is_last_request_barrier: false,
            acknowledge_at: Time::NEVER,
        }
    }

    /// Starts the ticks of a log that continues from the previous run. Only one follower of a node may do that.
    pub(crate) fn with_ticks(self) -> Follower {
        let next_tick = if self.log.is_recording() { Time::default() } else { Time::NEVER };
        Follower { next_tick, ..self }
    }

    pub(crate) fn log(&self) -> &ChangeLog {
        &self.log
    }

    pub(crate) fn deadline(&self) -> Time {
        self.waiting
            .first_deadline()
            .map_or(Time::NEVER, |(at, _)| at)
            .min(self.next_tick)
            .min(self.next_check)
            .min(self.acknowledge_at)
    }

    /// Handles the request of a watch, and starts to follow the logs that it needs.
    pub(crate) fn start(&mut self, cx: &mut FollowerContext<'_>, request: u64, command: ChangesCommand) {
        if self.waiting.count() >= MAX_WAITING {
            return cx.effects.push(Effect::Respond { request, outcome: Outcome::Failed(Failure::Overloaded) });
        }
        self.next_tick = self.next_tick.min(cx.now + TICK_INTERVAL);
        self.is_last_request_barrier = command.wait == Wait::ForBarrier;
        if self.acknowledge_at != Time::NEVER {
            self.refresh(cx);
        }
        let barrier_scope = (command.wait == Wait::ForBarrier).then(|| ScopeNodes::of_keys(cx.view, &command.keys));
        self.waiting.insert(request, Request::new(cx.now, command));
        self.check(cx, request);
        if let Some(scope) = barrier_scope
            && self.waiting.get_mut(request).is_some()
        {
            let id = self.log.draw_id();
            self.barriers.insert(request, id);
            for node in scope.nodes() {
                if cx.view.is_up(*node) {
                    cx.send(*node, Some(WatchMessage::EndRequest(id)));
                }
            }
        }
    }

    pub(crate) fn on_message(&mut self, cx: &mut FollowerContext<'_>, from: NodeId, message: WatchMessage) {
        self.next_tick = self.next_tick.min(cx.now + TICK_INTERVAL);
        match message {
            WatchMessage::Requests(batch) => cx.send(from, self.log.serve(from, batch)),
            WatchMessage::Updates(log, batch) => self.on_updates(cx, from, log, batch),
            WatchMessage::Close(session) => {
                self.log.close(from, session);
                if self.copies.source_mut(from).is_some_and(|source| source.session() == session) {
                    self.copies.remove(from);
                    self.check_all(cx.now);
                }
            }
            WatchMessage::EndRequest(id) => cx.send(from, self.log.end().map(|end| WatchMessage::EndResponse(id, end))),
            WatchMessage::EndResponse(id, end) => self.on_end(cx, from, id, end),
        }
    }

    pub(crate) fn on_view_change(&mut self, cx: &mut FollowerContext<'_>, previous: &View) {
        self.copies.on_view_change(cx, previous.layout());
        let versions =
            |view: &View| [view.layouts.oldest().version, view.layout().version, view.layouts.newest().version];
        if self.copies.refresh(cx) || versions(previous) != versions(cx.view) {
            self.check_all(cx.now);
        }
    }

    #[inline]
    pub(crate) fn fire_timers(&mut self, cx: &mut FollowerContext<'_>) {
        if self.next_tick <= cx.now {
            self.on_tick(cx);
        }
        if self.acknowledge_at <= cx.now {
            self.refresh(cx);
        }
        if self.next_check <= cx.now {
            for request in self.unchecked.split_off(self.unchecked.len().saturating_sub(MAX_CHECKS)) {
                self.check(cx, request);
            }
            self.next_check = if self.unchecked.is_empty() { Time::NEVER } else { cx.now + CHECK_PAUSE };
        }
        while let Some((_, request)) = self.waiting.first_deadline().filter(|(at, _)| *at <= cx.now) {
            self.waiting.schedule_check(request, Time::NEVER);
            self.check(cx, request);
        }
    }

    #[inline(never)]
    fn on_tick(&mut self, cx: &mut FollowerContext<'_>) {
        for (to, message) in self.log.on_tick(cx.view) {
            cx.send(to, Some(message));
        }
        self.copies.on_tick(cx.now);
        self.refresh(cx);
        let is_idle = !self.log.is_recording() && self.copies.is_empty() && self.waiting.count() == 0;
        self.next_tick = if is_idle { Time::NEVER } else { cx.now + TICK_INTERVAL };
    }

    /// Sends the messages that are due, and updates the health of the nodes.
    fn refresh(&mut self, cx: &mut FollowerContext<'_>) {
        self.acknowledge_at = Time::NEVER;
        if self.copies.refresh(cx) {
            self.check_all(cx.now);
        }
    }

    fn on_updates(&mut self, cx: &mut FollowerContext<'_>, from: NodeId, log: u64, batch: SessionBatch<LogUpdate>) {
        let close = Some(WatchMessage::Close(batch.session));
        let Some(source) = self.copies.source_mut(from).filter(|source| source.session() == batch.session) else {
            return cx.send(from, close);
        };
        let Some(updates) = source.on_updates(cx.now, log, batch) else {
            cx.send(from, close);
            self.copies.remove(from);
            return self.check_all(cx.now);
        };
        let mut keys = Vec::new();
        let mut affected = BTreeSet::new();
        for update in &updates {
            match update {
                LogUpdate::Entry(_, key) => keys.push(key),
                LogUpdate::Subscribed { pattern, .. } => affected.extend(self.waiting.with_pattern(pattern)),
                LogUpdate::Predecessors(_) | LogUpdate::End(_) => {}
            }
        }
        affected.append(&mut self.waiting.watching(keys.into_iter()));
        self.after_response(cx, from, affected);
    }

    /// Acknowledges a response of `node`, and checks the `affected` requests and the barriers.
    fn after_response(&mut self, cx: &mut FollowerContext<'_>, node: NodeId, mut affected: BTreeSet<u64>) {
        let Some(source) = self.copies.source_mut(node) else { return };
        let has_changed = source.update_health(cx.now, cx.view, node);
        if self.is_last_request_barrier && self.waiting.count() == 0 {
            self.acknowledge_at = self.acknowledge_at.min(cx.now + ACKNOWLEDGEMENT_DELAY);
        } else {
            cx.send(node, source.take_due());
        }
        if has_changed {
            self.check_all(cx.now);
        }
        affected.extend(self.barriers.keys());
        for request in affected {
            self.check(cx, request);
        }
    }

    fn on_end(&mut self, cx: &mut FollowerContext<'_>, from: NodeId, barrier: u64, end: LogPosition) {
        let Some((&id, _)) = self.barriers.iter().find(|(_, other)| **other == barrier) else { return };
        if let Some(request) = self.waiting.get_mut(id) {
            request.set_barrier(from, end);
        }
        if let Some(source) = self.copies.source_mut(from).filter(|source| source.end().offset < end.offset) {
            source.request_end(cx.now);
            cx.send(from, source.take_due());
        }
        self.check(cx, id);
    }

    /// Schedules a check of every request. Several events in a short time share it.
    fn check_all(&mut self, now: Time) {
        self.unchecked = self.waiting.ids();
        self.next_check = self.next_check.min(now);
    }

    /// Responds to a request if it has a result or its deadline has passed.
    fn check(&mut self, cx: &mut FollowerContext<'_>, id: u64) {
        let Some(request) = self.waiting.get_mut(id) else { return };
        let is_due = request.is_due(cx.now);
        let outcome = match self.copies.changes(cx, request) {
            Ok(changes) => {
                let is_unchanged = changes.extent == ChangesExtent::All && changes.keys.is_empty();
                // A restarted node cannot tell whether an older layout had the same owners (ownership rule).
                let needs_new_cursor = !request.is_long_poll()
                    && request.command().after.as_ref().is_some_and(|after| after.layout != changes.positions.layout);
                if is_unchanged && request.command().wait == Wait::ForChange && !is_due && !needs_new_cursor {
                    return request.advance_to(changes.positions);
                }
                Outcome::Changes(changes)
            }
            Err(failure @ Failure::TooFewReplicas { .. }) if request.is_long_poll() => Outcome::Failed(failure),
            Err(failure) if is_due => Outcome::Failed(failure),
            Err(_) if request.is_long_poll() || request.command().wait == Wait::ForBarrier => {
                return self.waiting.schedule_check(id, cx.now + cx.confirmation_timeout());
            }
            Err(_) => return,
        };
        self.waiting.remove(id);
        self.barriers.remove(&id);
        cx.effects.push(Effect::Respond { request: id, outcome });
    }
}
