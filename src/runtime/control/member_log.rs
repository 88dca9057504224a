//! What the log says of the members.

use crate::base::{NodeId, Time};
use crate::membership::{MemberEvent, MemberTable};
use std::time::Duration;

/// Most changes told of in one period. A link that comes and goes, or a hundred nodes that meet, would else fill the log.
const MAX_PER_PERIOD: u32 = 50;

/// How long a period lasts.
const PERIOD: Duration = Duration::from_secs(10);

/// Writes changes of members to the log, and of too many only how many there were: `/cluster` and the metrics show how things are.
#[derive(Debug, Default)]
pub(super) struct MemberLog {
    period_began: Time,
    changes: u32,
}

impl MemberLog {
    /// Writes what there is to be said of this event.
    pub(super) fn log(&mut self, event: &MemberEvent, members: &MemberTable) {
        if is_routine(event) {
            self.changes += 1;
            if self.changes > MAX_PER_PERIOD {
                return;
            }
        }
        write(event, members);
    }

    /// To be called at every turn: says how many changes were not told of, once their period is over.
    pub(super) fn end_period(&mut self, now: Time) {
        if now.since(self.period_began) < PERIOD {
            return;
        }
        let untold = self.changes.saturating_sub(MAX_PER_PERIOD);
        if untold > 0 {
            tracing::warn!(untold, "more members have changed than are told of one by one");
        }
        *self = Self { period_began: now, changes: 0 };
    }
}

/// All but what an operator may have to act on.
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
        MemberEvent::IdentityChanged(node) => tracing::info!(%node, name = name(node), "member changed its identity"),
        MemberEvent::Conflict { node, held, heard, .. } => {
            tracing::error!(%node, name = name(node), ?held, ?heard, "two processes under one identity");
        }
        MemberEvent::IdentityLost => tracing::error!("this node's identity is taken by another process"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::sync::{Arc, Mutex, PoisonError};

    /// What the log has got.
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
    fn of_a_flapping_member_so_much_is_told_and_the_rest_counted() {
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
        assert_eq!((lines("member down"), lines("untold=7"), lines("member alive")), (1, 1, 1), "{page}");
    }
}
