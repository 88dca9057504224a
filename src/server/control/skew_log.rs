//! Logs wall clocks that differ from the cluster time.

use super::member_log::name_of;
use dunlin_core::control::{MAX_SKEW_MS, View};
use dunlin_core::membership::MemberTable;
use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time until the warning about a node is repeated or withdrawn, so that an unstable clock does not flood the log.
const REPEAT_AFTER: Duration = Duration::from_secs(300);

/// The time of the last warning about each skewed node.
#[derive(Debug, Default)]
pub(super) struct SkewLog(BTreeMap<NodeId, Time>);

impl SkewLog {
    /// Warns about each skewed clock in `view`, and reports clocks that have recovered.
    pub(super) fn log(&mut self, now: Time, view: &View, members: &MemberTable) {
        self.0.retain(|node, _| members.get(node).is_some());
        for (node, skew_ms) in &view.time.skews_ms {
            if self.0.get(node).is_some_and(|warned_at| now.since(*warned_at) < REPEAT_AFTER) {
                continue;
            }
            if skew_ms.unsigned_abs() > MAX_SKEW_MS {
                self.0.insert(*node, now);
                let whose = if *node == view.me { "this node's" } else { "a peer's" };
                let direction = if *skew_ms > 0 { "ahead of" } else { "behind" };
                let seconds = Duration::from_millis(skew_ms.unsigned_abs()).as_secs_f64();
                tracing::warn!(
                    %node, name = name_of(members, *node), skew_ms,
                    "clock skew: {whose} clock is {seconds:.1} s {direction} the cluster time, which is used in its \
                     place; synchronize the clocks, for example with NTP"
                );
            } else if self.0.remove(node).is_some() {
                tracing::info!(%node, name = name_of(members, *node), "the node's clock matches the cluster time again");
            }
        }
    }
}
