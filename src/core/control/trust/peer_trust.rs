//! The state machine that keeps the rules for peers consistent with the layouts.

use super::certificate::AuthorityOrigin;
use super::members::Members;
use super::revocations::DueRevocations;
use dunlin_model::base::{NodeId, Time, WallTime};
use dunlin_model::policy::{NodeKeys, PeerRules, Policies, PolicyChange, PolicyVersion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Delay before an effect without a visible result is repeated, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The time from a revocation to the new key for scoped tokens. All peers must have disconnected the revoked node by then,
/// or it would receive the new salt.
const SALT_DELAY: Duration = Duration::from_secs(1);

/// Maintains the rules for peers on one node. Deterministic, and without durable state. Its effects get no response:
/// their results appear in later inputs.
#[derive(Default)]
pub struct PeerTrust {
    revocations: DueRevocations,
    /// The time since which each revocation has lacked its salt.
    unsalted_since: BTreeMap<NodeId, Time>,
    enforced: Option<Arc<PeerRules>>,
    /// The entries of the last write, with their earlier versions.
    written: Vec<(String, Option<PolicyVersion>)>,
    retry_write_at: Time,
    /// The generation for which a CA has been requested, and the time to repeat the request.
    requested_authority: Option<(String, Time)>,
}

/// The state of a node, as the input of [`PeerTrust`].
pub struct TrustInput<'a> {
    /// The published policies.
    pub policies: &'a Policies,
    /// The rules in `policies`.
    pub rules: &'a PeerRules,
    /// Whether `policies` were published after the initial sync.
    pub is_synchronized: bool,
    /// Whether this node knows that it was removed. It then writes nothing (removal rule).
    pub is_removed: bool,
    /// The layouts and the peers.
    pub members: &'a Members,
    /// This node's keys.
    pub credentials: &'a Credentials,
    /// Other changes that the driver wants written, and retried, with those of the rules.
    pub other_changes: Vec<PolicyChange>,
    /// Fresh secret random bytes.
    pub salt: [u8; 32],
}

/// The public contents of a node's settings and certificate files.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    /// The node's name.
    pub name: String,
    /// The hash of the public key in its certificate, in hexadecimal.
    pub key: String,
    /// The start and the end of the certificate's validity.
    pub validity: Option<(WallTime, WallTime)>,
    /// Whether `tls.self_issued` is set.
    pub self_issued: bool,
    /// The generation and the certificate (PEM) of the CA that it has generated, if it still has the key.
    pub authority: Option<(String, String)>,
    /// The holders that the CAs of `tls.ca` name.
    pub holders: BTreeSet<NodeId>,
}

/// An action for the driver to perform.
pub enum TrustEffect {
    /// Check all new and open connections against these rules.
    Enforce(Arc<PeerRules>),
    /// Pass these changes to the policy replicator as one write.
    Write(Vec<PolicyChange>),
    /// Generate a CA, store it durably, and report it in [`Credentials::authority`].
    GenerateAuthority {
        /// The current [`PeerRules::generation`].
        generation: String,
        /// The origin to record in the CA's name.
        origin: AuthorityOrigin,
    },
}

impl PeerTrust {
    /// Returns the effects that the node's state requires. Call it whenever that state changes, and once per second.
    pub fn handle(&mut self, now: Time, mut input: TrustInput<'_>) -> Vec<TrustEffect> {
        let TrustInput { rules, members, is_synchronized, .. } = input;
        self.revocations.update(now, &input);
        let mut changes = self.revocations.changes(now, rules);
        if is_synchronized && members.has_current_layouts() {
            changes.extend(rules.after(&changes).deferred_rotations(&input.credentials.holders));
            if members.successor(rules) == Some(members.me) {
                changes.push(PeerRules::appoint(members.me));
            }
        }

        // Revocations and rotations take effect even if they cannot be saved.
        let mut enforced = rules.after(&changes);
        self.revocations.enforce(now, members, &mut enforced);
        let mut effects = Vec::new();
        if self.enforced.as_deref() != Some(&enforced) {
            effects.push(TrustEffect::Enforce(Arc::clone(self.enforced.insert(Arc::new(enforced)))));
        }
        if input.is_removed {
            return effects;
        }

        if is_synchronized {
            changes.extend(self.due_salts(now, &input));
        }
        changes.append(&mut input.other_changes);
        let keys = own_keys(&input);
        if changes.is_empty() && rules.nodes.get(&members.me) != Some(&keys) {
            changes.push(PeerRules::set_keys(members.me, &keys));
        }
        self.write(now, input.policies, changes, &mut effects);
        self.renew_authority(now, &input, &mut effects);
        effects
    }

    fn due_salts(&mut self, now: Time, input: &TrustInput<'_>) -> Vec<PolicyChange> {
        let unsalted = input.rules.unsalted_revocations(input.policies);
        self.unsalted_since.retain(|node, _| unsalted.contains(node));
        let mut changes = Vec::new();
        for node in unsalted {
            if now.since(*self.unsalted_since.entry(node).or_insert(now)) >= SALT_DELAY {
                changes.push(PeerRules::salt_revocation(node, input.salt));
            }
        }
        changes
    }

    /// Writes `changes` unless the previous write may still be published.
    fn write(&mut self, now: Time, policies: &Policies, changes: Vec<PolicyChange>, effects: &mut Vec<TrustEffect>) {
        let is_published = self.written.iter().any(|(name, before)| policies.modified(name) != *before);
        if changes.is_empty() || (!is_published && now < self.retry_write_at) {
            return;
        }
        self.written = changes.iter().map(|(name, _)| (name.clone(), policies.modified(name))).collect();
        self.retry_write_at = now + RETRY_DELAY;
        effects.push(TrustEffect::Write(changes));
    }

    /// Requests a CA if this node is an issuer and has none from the current generation.
    fn renew_authority(&mut self, now: Time, input: &TrustInput<'_>, effects: &mut Vec<TrustEffect>) {
        let Some(generation) = input.rules.generation() else { return };
        let exists = input.credentials.authority.as_ref().is_some_and(|(own, _)| *own == generation);
        let requested = self.requested_authority.as_ref();
        let is_requested = requested.is_some_and(|(requested, retry_at)| *requested == generation && now < *retry_at);
        if is_issuer(input) && !exists && !is_requested {
            self.requested_authority = Some((generation.clone(), now + RETRY_DELAY));
            let origin = AuthorityOrigin { holder: input.members.me, rotations: input.rules.rotations() };
            effects.push(TrustEffect::GenerateAuthority { generation, origin });
        }
    }
}

fn is_issuer(input: &TrustInput<'_>) -> bool {
    let me = input.members.me;
    input.members.has_authority_key.get(&me) == Some(&true) || input.rules.is_appointed(me)
}

/// Returns the entry that this node should have.
fn own_keys(input: &TrustInput<'_>) -> NodeKeys {
    let own = input.credentials;
    let before = input.rules.nodes.get(&input.members.me).cloned().unwrap_or_default();
    NodeKeys {
        name: own.name.clone(),
        key: own.key.clone(),
        had_authority_key: before.had_authority_key || is_issuer(input),
        self_issued: own.self_issued,
        authority: own.authority.clone().or(before.authority),
        ticket: before.ticket,
        validity: own.validity,
        rotations: Some(input.rules.rotations()),
    }
}
