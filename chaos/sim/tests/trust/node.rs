//! A node: its files, and the driver of its policy replicator and its [`PeerTrust`].

use super::certificate::{Authority, Certificate};
use dunlin_core::control::{
    Credentials, LayoutFreshness, LiveLayouts, Members, PeerCertificate, PeerTrust, PolicyEffect, PolicyInput,
    PolicyReplicator, Rejection, TrustEffect, TrustInput,
};
use dunlin_core::replication::PolicyMessage;
use dunlin_model::base::{NodeId, Now, Random, Time};
use dunlin_model::policy::{PeerRules, Policies, PolicyChange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The data directory.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) policies: Arc<Policies>,
    /// Their `revision` orders the layouts of all nodes.
    pub(super) layouts: LiveLayouts,
    pub(super) authority: Option<Authority>,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) certificate: Certificate,
    /// The contents of `tls.ca`.
    pub(super) trusted: Vec<Authority>,
    /// The CA of `tls.authority_key`.
    pub(super) configured: Option<Authority>,
    /// All CAs whose keys the node has had.
    pub(super) held: Vec<Authority>,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    pub(super) outbox: Vec<(NodeId, PolicyMessage)>,
}

pub(super) struct Process {
    pub(super) boot_id: u64,
    pub(super) rules: PeerRules,
    /// The boot id of each connected peer.
    pub(super) links: BTreeMap<NodeId, u64>,
    replicator: PolicyReplicator,
    trust: PeerTrust,
    enforced: Arc<PeerRules>,
    saving: Option<Arc<Policies>>,
    generated: Option<(String, String)>,
    next_check: Time,
    requests: u64,
}

impl Node {
    pub(super) fn new(
        certificate: Certificate,
        trusted: Vec<Authority>,
        configured: Option<Authority>,
        disk: Disk,
    ) -> Node {
        let held = configured.into_iter().collect();
        Node { id: certificate.node, certificate, trusted, configured, held, disk, process: None, outbox: Vec::new() }
    }

    pub(super) fn start(&mut self, now: Now, random: &mut Random) {
        let rules = PeerRules::of(&self.disk.policies);
        let nodes = self.disk.layouts.newest().nodes.iter().map(|node| node.id);
        let policies = Policies::clone(&self.disk.policies);
        self.process = Some(Process {
            boot_id: random.u64(),
            links: BTreeMap::new(),
            replicator: PolicyReplicator::new(self.id, policies, random.fork()).with_initial_sync(nodes),
            trust: PeerTrust::default(),
            enforced: Arc::new(rules.clone()),
            rules,
            saving: None,
            generated: None,
            next_check: Time(0),
            requests: 0,
        });
        // The server starts its admission task before it connects to peers.
        self.step(now, random);
    }

    pub(super) fn running(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(super) fn is_synchronized(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.replicator.is_synced())
    }

    /// Performs the handshake and the check after it.
    pub(super) fn admit(&self, certificate: &Certificate) -> Result<(), Rejection> {
        let rules = &self.running().enforced;
        if !self.trusted.contains(&certificate.signer) && !certificate.is_recognized(rules) {
            return Err(certificate.explain_unknown_authority(rules));
        }
        certificate.check(rules, &self.trusted.iter().map(Authority::pem).collect::<String>())
    }

    /// Returns the CA with which this node signs, if its own rules accept that CA.
    pub(super) fn signer(&self) -> Option<Authority> {
        let rules = &self.process.as_ref()?.rules;
        if rules.rotations() == 0 {
            return self.configured;
        }
        self.disk.authority.filter(|own| rules.authorities().get(&self.id) == Some(&own.pem().as_str()))
    }

    pub(super) fn members(&self) -> Members {
        let is_current = self.disk.layouts.freshness == LayoutFreshness::Current;
        let mut has_authority_key = BTreeMap::new();
        for (name, value) in self.disk.policies.with_prefix("settings/") {
            has_authority_key.insert(name["settings/".len()..].parse().unwrap(), value == "true");
        }
        has_authority_key.insert(self.id, self.configured.is_some());
        Members {
            me: self.id,
            layouts: Arc::new(self.disk.layouts.clone()),
            up: if is_current { self.running().links.clone() } else { BTreeMap::new() },
            has_authority_key,
        }
    }

    pub(super) fn set_layouts(&mut self, layouts: LiveLayouts) {
        self.disk.layouts = layouts;
        self.wake();
    }

    pub(super) fn set_links(&mut self, now: Now, links: BTreeMap<NodeId, u64>) {
        let Some(process) = self.process.as_mut().filter(|process| process.links != links) else { return };
        let peers = links.keys().copied().collect();
        process.links = links;
        self.replicate(now, PolicyInput::Peers(peers));
        self.wake();
    }

    pub(super) fn write(&mut self, now: Now, changes: Vec<PolicyChange>) {
        let process = self.process.as_mut().unwrap();
        process.requests += 1;
        let request = process.requests;
        let edits = changes.into_iter().map(|(name, value)| (name, value.into())).collect();
        self.replicate(now, PolicyInput::Write { request, edits });
    }

    pub(super) fn replicate(&mut self, now: Now, input: PolicyInput) {
        let process = self.process.as_mut().unwrap();
        let mut effects = Vec::new();
        process.replicator.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                PolicyEffect::Send { to, message } => {
                    self.outbox.extend(to.into_iter().map(|to| (to, message.clone())))
                }
                PolicyEffect::Persist(policies) => process.saving = Some(policies),
                PolicyEffect::Publish(policies) => {
                    process.rules = PeerRules::of(&policies);
                    process.next_check = now.time;
                }
                PolicyEffect::Synced => process.next_check = now.time,
                PolicyEffect::Written { .. } => {}
            }
        }
    }

    /// Completes a write to disk and runs the timers. Returns whether the enforced rules have changed.
    pub(super) fn step(&mut self, now: Now, random: &mut Random) -> bool {
        let Some(process) = &mut self.process else { return false };
        if let Some(policies) = process.saving.take() {
            self.disk.policies = policies;
            self.replicate(now, PolicyInput::Persisted);
        } else if now.time >= process.replicator.deadline() {
            self.replicate(now, PolicyInput::Tick);
        }
        if now.time < self.running().next_check {
            return false;
        }
        let mut has_changed = false;
        for effect in self.decide(now, random) {
            let process = self.process.as_mut().unwrap();
            match effect {
                TrustEffect::Enforce(rules) => {
                    process.enforced = rules;
                    has_changed = true;
                }
                TrustEffect::Write(changes) => {
                    println!("{} ms: {} writes {changes:?}", now.wall.0, self.id.0);
                    self.write(now, changes);
                }
                TrustEffect::GenerateAuthority { generation, origin } => {
                    let authority = Authority { key: random.u64(), origin: Some(origin) };
                    process.generated = Some((generation, authority.pem()));
                    self.disk.authority = Some(authority);
                    self.held.push(authority);
                    self.wake();
                }
            }
        }
        has_changed
    }

    fn decide(&mut self, now: Now, random: &mut Random) -> Vec<TrustEffect> {
        let members = self.members();
        let process = self.process.as_mut().unwrap();
        let recorded = process.rules.nodes.get(&self.id).and_then(|keys| keys.authority.clone());
        let has_key = |(_, pem): &(String, String)| self.disk.authority.is_some_and(|own| own.pem() == *pem);
        let credentials = Credentials {
            name: self.id.to_string(),
            key: self.certificate.key.to_string(),
            authority: process.generated.clone().or(recorded).filter(has_key),
            holders: self.trusted.iter().filter_map(|authority| Some(authority.origin?.holder)).collect(),
            ..Credentials::default()
        };
        let mut other_changes = vec![(format!("settings/{}", self.id), Some(self.configured.is_some().to_string()))];
        other_changes.retain(|(name, _)| self.disk.policies.get(name).is_none());
        let input = TrustInput {
            policies: &self.disk.policies,
            rules: &process.rules,
            is_synchronized: process.replicator.is_synced(),
            is_removed: false,
            members: &members,
            credentials: &credentials,
            other_changes,
            salt: salt(random),
        };
        process.next_check = now.time + Duration::from_millis(random.between(500, 1_000));
        process.trust.handle(now.time, input)
    }

    fn wake(&mut self) {
        if let Some(process) = &mut self.process {
            process.next_check = Time(0);
        }
    }
}

pub(super) fn salt(random: &mut Random) -> [u8; 32] {
    std::array::from_fn(|_| random.u64() as u8)
}
