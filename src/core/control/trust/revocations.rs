//! Decides when a revocation that the layouts require is enforced, and when it is written.
//!
//! A node with outdated policies may enforce a revocation, because it stops once it has caught up. It must not write
//! one: that would end all scoped tokens again, and undo a readmission.

use super::members::Members;
use super::peer_trust::TrustInput;
use dunlin_model::base::{NodeId, Time};
use dunlin_model::policy::{PeerRules, PolicyChange, Revocation};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time from learning of a removal to writing its revocation. The policies of the peer that has sent the layouts
/// arrive meanwhile, and a removed node that is still connected sees the layout change finish.
pub const REVOCATION_DELAY: Duration = Duration::from_secs(1);

/// The nodes that the layouts have removed or declared dead, and that the policies do not revoke yet.
#[derive(Debug, Default)]
pub(super) struct DueRevocations {
    due: BTreeMap<NodeId, Due>,
}

#[derive(Debug)]
struct Due {
    reason: Revocation,
    /// The process that was connected at first, which stays admitted until `grace_ends`.
    boot_id: Option<u64>,
    grace_ends: Time,
    write_at: Time,
}

impl DueRevocations {
    /// Follows the layouts and the rules.
    pub(super) fn update(&mut self, now: Time, input: &TrustInput<'_>) {
        let TrustInput { rules, members, is_synchronized, .. } = *input;
        let is_current = is_synchronized && members.has_current_layouts();
        let mut required = rules.due_revocations(&members.layouts.versions);
        required.retain(|node, reason| *node != members.me && (is_current || *reason == Revocation::Dead));
        // The layout that declares a node dead can end before the revocation is written.
        self.due.retain(|node, due| {
            required.contains_key(node) || (due.reason == Revocation::Dead && !rules.revoked.contains_key(node))
        });
        for (node, reason) in required {
            let boot_id = members.up.get(&node).copied();
            let new = Due { reason, boot_id, grace_ends: now + REVOCATION_DELAY, write_at: Time::NEVER };
            let due = self.due.entry(node).or_insert(new);
            if reason == Revocation::Dead {
                due.reason = reason;
            }
        }
        for (node, due) in &mut self.due {
            // Rebuilt and restored nodes synchronize their outdated policies with each other if no survivor is reachable.
            let has_history = rules.expects_removal(*node) || members.reaches_all();
            let knows_readmissions = due.reason == Revocation::Dead || members.reaches_majority();
            let may_write = is_synchronized && has_history && knows_readmissions;
            due.write_at = if may_write { due.write_at.min(now + REVOCATION_DELAY) } else { Time::NEVER };
        }
    }

    /// Adds the nodes that must be refused to `rules`.
    pub(super) fn enforce(&self, now: Time, members: &Members, rules: &mut PeerRules) {
        for (node, due) in &self.due {
            let is_connected = due.boot_id.is_some() && due.boot_id == members.up.get(node).copied();
            if due.reason == Revocation::Dead || !is_connected || now >= due.grace_ends {
                rules.refuse(*node);
            }
        }
    }

    /// Returns the revocations to write.
    pub(super) fn changes(&self, now: Time, rules: &PeerRules) -> Vec<PolicyChange> {
        let ready = self.due.iter().filter(|(_, due)| now >= due.write_at);
        ready.flat_map(|(node, due)| rules.revoke(*node, due.reason)).collect()
    }
}
