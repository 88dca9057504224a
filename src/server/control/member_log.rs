//! Rate-limited logging of membership changes.

use dunlin_core::control::LayoutEvent;
use dunlin_core::membership::{MemberEvent, MemberTable};
use dunlin_model::base::{NodeId, Time};
use std::time::Duration;

/// Maximum routine events logged per period, so that a flapping link or a large cluster starting up does not flood the
/// log.
const MAX_PER_PERIOD: u32 = 50;

const PERIOD: Duration = Duration::from_secs(10);

/// Logs membership events. Routine events beyond the rate limit are only counted.
#[derive(Debug, Default)]
pub(super) struct MemberLog {
    period_began: Time,
    changes: u32,
}

impl MemberLog {
    /// Logs an event unless it is routine and exceeds the rate limit.
    pub(super) fn log(&mut self, event: &MemberEvent, members: &MemberTable) {
        if is_routine(event) {
            self.changes += 1;
            if self.changes > MAX_PER_PERIOD {
                return;
            }
        }
        write(event, members);
    }

    /// Starts a new period if the current one is over, and logs how many events were suppressed. Call this regularly.
    pub(super) fn end_period(&mut self, now: Time) {
        if now.since(self.period_began) < PERIOD {
            return;
        }
        let suppressed = self.changes.saturating_sub(MAX_PER_PERIOD);
        if suppressed > 0 {
            tracing::warn!(suppressed, "too many membership changes; some were not logged");
        }
        *self = Self { period_began: now, changes: 0 };
    }
}

/// Returns false for events that may need an operator's attention.
fn is_routine(event: &MemberEvent) -> bool {
    !matches!(event, MemberEvent::Down(_) | MemberEvent::IdentityLost | MemberEvent::Conflict { .. })
}

/// Returns the name of a member, if it is known.
pub(super) fn name_of(members: &MemberTable, node: NodeId) -> Option<&str> {
    members.get(&node).map(|member| member.identity.name.as_str())
}

fn write(event: &MemberEvent, members: &MemberTable) {
    let name = |node: &NodeId| name_of(members, *node);
    match event {
        MemberEvent::Joined(node) => tracing::info!(%node, name = name(node), "member joined"),
        MemberEvent::Alive(node) => tracing::info!(%node, name = name(node), "member alive"),
        MemberEvent::Suspect(node) => tracing::info!(%node, name = name(node), "member suspected"),
        MemberEvent::Down(node) => tracing::warn!(%node, name = name(node), "member down"),
        MemberEvent::Left(node) => tracing::info!(%node, name = name(node), "member left"),
        MemberEvent::IdentityChanged(node) => {
            tracing::info!(%node, name = name(node), "member changed its advertised identity")
        }
        MemberEvent::Conflict { node, stored, received, .. } => {
            tracing::error!(%node, name = name(node), known = ?stored, received = ?received, "two processes are using the same node identity");
        }
        MemberEvent::IdentityLost => tracing::error!("another process has taken over this node's identity"),
    }
}

pub(super) fn log_rollback(peer: NodeId, members: &MemberTable) {
    tracing::warn!(
        %peer,
        name = name_of(members, peer),
        "the data directory lacks data that this node once had, so it was rolled back, replaced or not synced before \
         a power loss; bootstrapping all partitions from the other replicas"
    );
}

pub(super) fn log_layout(layout_event: LayoutEvent, members: &MemberTable) {
    match layout_event {
        LayoutEvent::Adopted { version } => tracing::info!(version, "layout adopted"),
        LayoutEvent::ReadsSwitched { version } => {
            tracing::info!(version, "data transfer complete; reads now use this layout")
        }
        LayoutEvent::Ended { version } => tracing::info!(version, "layout retired"),
        LayoutEvent::Conflict { from, version } => {
            tracing::error!(node = %from, name = name_of(members, from), version, "a peer has a different layout with the same version; ignoring its layouts");
        }
        LayoutEvent::Removed { version } => tracing::error!(version, "this node was declared dead"),
        LayoutEvent::RolledBack => {
            tracing::error!(
                "peers have newer layout state for this node than its disk has; the disk was lost or rolled back"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::sync::{Arc, Mutex, PoisonError};

    /// Captures log output.
    #[derive(Clone, Default)]
    struct Page(Arc<Mutex<Vec<u8>>>);

    impl Write for Page {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn routine_events_beyond_the_limit_are_only_counted() {
        let page = Page::default();
        let writer = page.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber, || {
            let (mut log, members) = (MemberLog::default(), MemberTable::default());
            (0..MAX_PER_PERIOD + 7).for_each(|_| log.log(&MemberEvent::Suspect(NodeId(1)), &members));
            log.log(&MemberEvent::Down(NodeId(1)), &members);
            log.end_period(Time::default() + PERIOD);
            log.log(&MemberEvent::Alive(NodeId(1)), &members);
        });
        let page = String::from_utf8_lossy(&page.0.lock().unwrap_or_else(PoisonError::into_inner)).into_owned();
        let lines = |text| page.lines().filter(|line| line.contains(text)).count();
        assert_eq!(lines("member suspected"), MAX_PER_PERIOD as usize);
        assert_eq!((lines("member down"), lines("suppressed=7"), lines("member alive")), (1, 1, 1), "{page}");
    }
}
