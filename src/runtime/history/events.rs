//! Derives events from changes of the status and the layouts, and keeps the most recent ones.

use dunlin_api::{ClusterEvent, ClusterEvents, ClusterStatus, MemberState, Timestamp};
use dunlin_core::control::LiveLayouts;
use dunlin_model::base::{NodeId, WallTime};
use std::collections::BTreeMap;

/// Maximum number of events. The oldest are dropped.
const MAX_EVENTS: usize = 256;

/// The kinds whose message names a layout or cluster version, and so identifies the event.
const LAYOUT_KINDS: [&str; 5] = ["upgraded", "layout_started", "layout_finished", "joined", "removed"];

#[derive(Debug, Default)]
pub(super) struct EventLog {
    /// Newest first.
    events: Vec<ClusterEvent>,
    /// The members that are down or stopped. The time is unknown if this process has never seen the member up.
    down: BTreeMap<NodeId, Option<Timestamp>>,
}

pub(super) fn event(now: WallTime, kind: &str, node: Option<NodeId>, message: String) -> ClusterEvent {
    ClusterEvent { time: Timestamp(now), kind: kind.to_owned(), node: node.map(|node| node.to_string()), message }
}

impl EventLog {
    /// Adds an event unless it is known. A node that was down notices a layout late, so the earliest time applies.
    pub(super) fn insert(&mut self, new: ClusterEvent) {
        let is_layout = LAYOUT_KINDS.contains(&new.kind.as_str());
        let is_same = |old: &ClusterEvent| old.message == new.message && (is_layout || old.time == new.time);
        if !self.events.iter().any(|old| is_same(old) && old.time.0 <= new.time.0) {
            self.events.retain(|old| !is_same(old));
            self.events.insert(self.events.partition_point(|old| old.time.0 > new.time.0), new);
            self.events.truncate(MAX_EVENTS);
        }
    }

    pub(super) fn list(&self) -> ClusterEvents {
        let down_since = self.down.iter().filter_map(|(node, since)| Some((node.to_string(), (*since)?))).collect();
        ClusterEvents { events: self.events.clone(), down_since }
    }

    /// Adds a peer's events from before `start`, the time from which this log is complete.
    pub(super) fn backfill(&mut self, peer: ClusterEvents, start: WallTime) {
        for event in peer.events.into_iter().rev().filter(|event| event.time.0 < start) {
            self.insert(event);
        }
        for (node, since) in &mut self.down {
            *since = peer.down_since.get(&node.to_string()).copied().or(*since);
        }
    }

    /// Records the verdicts of the failure detector. Seeing a member for the first time is not an event, and neither is the
    /// end of a removed one.
    pub(super) fn observe_members(&mut self, before: &ClusterStatus, after: &ClusterStatus, now: WallTime) {
        for member in &after.members {
            let (kind, text) = match member.state {
                MemberState::Alive | MemberState::Suspect => match self.down.remove(&member.id).flatten() {
                    Some(_) => ("up", "is up again"),
                    None => continue,
                },
                _ if self.down.contains_key(&member.id) => continue,
                _ if after.removed_nodes.contains(&member.id.to_string()) => continue,
                state => {
                    let was_up = before.members.iter().any(|known| known.id == member.id);
                    self.down.insert(member.id, was_up.then_some(Timestamp(now)));
                    match state {
                        _ if !was_up => continue,
                        MemberState::Left => ("stopped", "stopped"),
                        _ => ("down", "is down"),
                    }
                }
            };
            self.insert(event(now, kind, Some(member.id), format!("{} {text}", member.name)));
        }
    }

    pub(super) fn observe_layouts(&mut self, before: &LiveLayouts, after: &LiveLayouts, now: WallTime) {
        let old = before.newest();
        let new = after.newest();
        let version = after.newest().version;
        if old.version != version {
            self.insert(event(now, "layout_started", None, format!("The change to layout {version} started")));
            for (kind, text, from, other) in [("joined", "joined", new, old), ("removed", "was removed", old, new)] {
                for node in from.nodes.iter().filter(|node| other.node(node.id).is_none()) {
                    self.insert(event(now, kind, Some(node.id), format!("{} {text} in layout {version}", node.name)));
                }
            }
        }
        if old.cluster_version != new.cluster_version {
            self.insert(event(
                now,
                "upgraded",
                None,
                format!("The cluster version was raised to {}", new.cluster_version),
            ));
        }
        if before.oldest().version != version && after.oldest().version == version {
            self.insert(event(now, "layout_finished", None, format!("The change to layout {version} finished")));
        }
    }
}

/// Returns the kinds and the descriptions of the changes that only the node itself can see.
pub(super) fn own_changes(before: &ClusterStatus, after: &ClusterStatus) -> Vec<(&'static str, String)> {
    let conditions =
        |status: &ClusterStatus| [status.full_nodes.contains(&status.node.name), status.disk_stalled, !status.ready];
    let not_ready = format!("is not ready: {}", after.reasons.join("; "));
    let events = [
        (("full", "is full and refuses puts"), ("space_recovered", "has free space again")),
        (("disk_stalled", "has a stalled disk"), ("disk_recovered", "has a responsive disk again")),
        (("not_ready", not_ready.as_str()), ("ready", "is ready")),
    ];
    (conditions(before).into_iter().zip(conditions(after)).zip(events))
        .filter(|((held, holds), _)| held != holds)
        .map(|((_, holds), (begun, ended))| if holds { begun } else { ended })
        .map(|(kind, text)| (kind, text.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_keeps_the_newest_events_once_each() {
        let mut log = EventLog::default();
        for time in (0..1000).chain(0..1000) {
            log.insert(event(WallTime(time), "full", None, "full".into()));
        }
        for time in [1005, 1000, 1009] {
            log.insert(event(WallTime(time), "layout_started", None, "layout 2".into()));
        }
        assert!(log.events.iter().map(|event| event.time.0.0).eq((0..=1000).rev().take(MAX_EVENTS)));
    }

    #[test]
    fn condition_has_an_event_when_it_begins_and_when_it_ends() {
        let healthy = ClusterStatus { ready: true, ..ClusterStatus::default() };
        let failing = ClusterStatus { full_nodes: vec![String::new()], disk_stalled: true, ..ClusterStatus::default() };
        let kinds = |before, after| own_changes(before, after).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>();
        assert_eq!(kinds(&healthy, &failing), ["full", "disk_stalled", "not_ready"]);
        assert_eq!(kinds(&failing, &healthy), ["space_recovered", "disk_recovered", "ready"]);
        assert!(kinds(&failing, &failing).is_empty());
    }
}
