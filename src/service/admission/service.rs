//! The operations on tickets, revoked nodes and rotations.

use crate::auth::{Authenticator, Caller, Credential};
use crate::policies::{AccessError, Impact, confirm};
use dunlin_api::{CertificateProblem, RevokedNode, Role, Rotated, TicketInfo, Timestamp};
use dunlin_core::control::{Members, PeerState, REVOCATION_DELAY, TrustError};
use dunlin_host::tls::inspect::key_hash;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::{PeerRules, PolicyChange, PolicyError, Revocation, StoredTicket};
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use rustls::pki_types::CertificateDer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a request for a ticket waits for a new issuer to generate its CA.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads and changes the cluster's [`PeerRules`].
#[derive(Debug)]
pub struct AdmissionService {
    pub(crate) control: ControlHandle,
    /// The snapshots of the control thread.
    pub cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    /// The access rules of clients.
    pub authenticator: Arc<Authenticator>,
    /// This node's current peer certificate.
    pub certificate: watch::Sender<Option<CertificateDer<'static>>>,
    /// The reason that the certificate files cannot be reloaded, if there is one.
    pub reload_failure: watch::Sender<Option<String>>,
    pub(super) problems: watch::Sender<BTreeSet<CertificateProblem>>,
}

/// The reason that an operation was refused.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// Several nodes have this name.
    #[error("several nodes are named {0:?}; give the id instead")]
    Ambiguous(String),
    /// The rules for peers do not allow the operation.
    #[error(transparent)]
    Refused(#[from] TrustError),
    /// The policy document could not be changed.
    #[error(transparent)]
    Access(#[from] AccessError),
}

impl AdmissionService {
    /// Creates the service of a node whose peer certificate is `certificate`.
    pub fn new(
        control: ControlHandle,
        cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        authenticator: Arc<Authenticator>,
        certificate: Option<CertificateDer<'static>>,
    ) -> Self {
        let certificate = watch::Sender::new(certificate);
        Self {
            control,
            cluster,
            authenticator,
            certificate,
            reload_failure: Default::default(),
            problems: Default::default(),
        }
    }

    /// Returns the hash of the public key in this node's current peer certificate.
    pub fn own_key(&self) -> Option<blake3::Hash> {
        self.certificate.borrow().as_ref().and_then(key_hash)
    }

    /// Returns the problems that this node currently knows.
    pub fn certificate_problems(&self) -> Vec<CertificateProblem> {
        self.problems.borrow().iter().cloned().collect()
    }

    pub(crate) fn snapshot(&self) -> Arc<ClusterSnapshot> {
        Arc::clone(&self.cluster.borrow())
    }

    pub(crate) fn rules(&self) -> PeerRules {
        PeerRules::of(&self.snapshot().policies)
    }

    /// Makes all changes durable on this node, or none.
    pub(crate) async fn write(&self, changes: Vec<PolicyChange>) -> Result<(), AccessError> {
        Ok(self.control.set_policies(changes).await.ok_or(AccessError::ShuttingDown)??)
    }

    /// Makes an operator's changes, and waits for the other nodes.
    async fn write_and_confirm(&self, impact: Impact, changes: Vec<PolicyChange>) -> Result<(), AccessError> {
        let names = changes.iter().map(|(name, _)| name.clone()).collect();
        self.write(changes).await?;
        confirm(&self.control, &self.authenticator, impact, names).await
    }

    /// Returns whether the entry was removed recently. A client repeats a removal that was not durable.
    fn is_repeated_removal(&self, (name, _): &PolicyChange) -> bool {
        self.snapshot().policies.removed_at(name).is_some()
    }

    /// Returns the sorted names of the issuers.
    pub(crate) fn issuers(&self) -> Vec<String> {
        let rules = self.rules();
        let members = members(&self.snapshot());
        let mut names: Vec<_> = members.issuers(&rules).into_iter().map(|node| members.name_of(&rules, node)).collect();
        names.sort();
        names
    }

    /// Makes this node an issuer if the cluster has lost its configured issuers. Returns whether it is an appointed issuer.
    pub(crate) async fn appoint(&self) -> Result<bool, AccessError> {
        let rules = self.settled_rules().await;
        let snapshot = self.snapshot();
        let me = snapshot.view.me;
        if !rules.is_appointed(me) {
            if !members(&snapshot).may_appoint(&rules) {
                return Ok(false);
            }
            self.write(vec![PeerRules::appoint(me)]).await?;
        }
        let mut cluster = self.cluster.clone();
        let generated = cluster.wait_for(|cluster| PeerRules::of(&cluster.policies).authorities().contains_key(&me));
        // After a timeout, the caller reports that the CA cannot be loaded.
        let _ = tokio::time::timeout(AUTHORITY_TIMEOUT, generated).await;
        Ok(true)
    }

    /// Returns the creator of a ticket, or `None` if the ticket has ended.
    pub(crate) fn creator(&self, rules: &PeerRules, ticket: &StoredTicket, now: WallTime) -> Option<Caller> {
        let is_current = now <= ticket.expires_at && !rules.revoked.contains_key(&ticket.issuer);
        Some(self.authenticator.resolve(&Credential::from_recorded(&ticket.creator), now))
            .filter(|creator| is_current && creator.has_role(Role::Admin))
    }

    /// Returns the tickets that can still be used.
    pub fn tickets(&self, now: WallTime) -> Vec<TicketInfo> {
        let rules = self.rules();
        let describe = |(id, ticket): (&String, &StoredTicket)| {
            let creator = self.creator(&rules, ticket, now)?.name().to_owned();
            let issuer = name_of(&rules, ticket.issuer);
            let expires_at = Timestamp(ticket.expires_at);
            Some(TicketInfo { id: id.clone(), issuer, name: ticket.name.clone(), creator, expires_at })
        };
        rules.tickets.iter().filter_map(describe).collect()
    }

    /// Records a ticket, so that all responsive nodes can list and revoke it.
    pub(crate) async fn add_ticket(&self, id: &str, ticket: &StoredTicket) -> Result<(), AccessError> {
        match self.write_and_confirm(Impact::None, vec![PeerRules::set_ticket(id, Some(ticket))]).await {
            // A minority needs tickets to replace its lost nodes, and only the issuer redeems them.
            Err(AccessError::Policy(PolicyError::NotDurable { .. })) => Ok(()),
            result => result,
        }
    }

    /// Ends a ticket before it expires.
    pub async fn revoke_ticket(&self, id: &str) -> Result<(), AccessError> {
        let change = PeerRules::set_ticket(id, None);
        if !self.rules().tickets.contains_key(id) && !self.is_repeated_removal(&change) {
            return Err(AccessError::NotFound(format!("ticket {id:?}")));
        }
        self.write_and_confirm(Impact::Revocation, vec![change]).await
    }

    /// Returns the nodes that the cluster refuses.
    pub fn revoked_nodes(&self) -> Vec<RevokedNode> {
        let rules = self.rules();
        let describe = |(id, reason): (&NodeId, &Revocation)| RevokedNode {
            id: id.to_string(),
            name: name_of(&rules, *id),
            authority_rotated: match rules.rotations_for(*id) {
                0 => rules.nodes.get(id).is_some_and(|keys| keys.had_authority_key).then_some(false),
                _ => Some(true),
            },
            dead: *reason == Revocation::Dead,
            self_issued: rules.nodes.get(id).is_some_and(|keys| keys.self_issued),
        };
        rules.revoked.iter().map(describe).collect()
    }

    /// Revokes a node outside the layout, given by name or id.
    pub async fn revoke_node(&self, name: &str) -> Result<(), AdmissionError> {
        let rules = self.rules();
        let node = match find(&rules, rules.nodes.keys().filter(|id| !rules.revoked.contains_key(id)), name) {
            Err(AdmissionError::Access(AccessError::NotFound(_))) => find(&rules, rules.revoked.keys(), name)?,
            found => found?,
        };
        let changes = members(&self.snapshot()).revoke(&rules, node)?;
        if changes.is_empty() {
            // The earlier revocation may not be durable yet.
            let (entry, _) = PeerRules::readmit(node);
            return Ok(confirm(&self.control, &self.authenticator, Impact::Revocation, vec![entry]).await?);
        }
        Ok(self.write_and_confirm(Impact::Revocation, changes).await?)
    }

    /// Lets a removed node, given by name or id, connect again.
    pub async fn readmit_node(&self, name: &str) -> Result<(), AdmissionError> {
        let rules = self.settled_rules().await;
        let readmitted = rules.nodes.keys().filter(|node| self.is_repeated_removal(&PeerRules::readmit(**node)));
        let node = match find(&rules, rules.revoked.keys(), name) {
            Err(AdmissionError::Access(AccessError::NotFound(_))) => find(&rules, readmitted, name)?,
            found => found?,
        };
        Ok(self.write_and_confirm(Impact::None, members(&self.snapshot()).readmit(&rules, node)?).await?)
    }

    /// Rotates the CA and the context token secret, and ends all tickets.
    pub async fn rotate(&self, now: impl Fn() -> WallTime) -> Result<Rotated, AdmissionError> {
        let rules = self.settled_rules().await;
        let changes = members(&self.snapshot()).rotate(&rules, now(), rand::random())?;
        self.write_and_confirm(Impact::Revocation, changes).await?;
        Ok(Rotated { authority: rules.can_rotate_authority() })
    }

    /// Returns the rules after giving a removal that has just finished time to take effect.
    async fn settled_rules(&self) -> PeerRules {
        if !self.rules().due_revocations(&self.snapshot().view.layouts.versions).is_empty() {
            tokio::time::sleep(3 * REVOCATION_DELAY).await;
        }
        self.rules()
    }
}

/// Returns the parts of a snapshot on which trust depends.
pub(super) fn members(snapshot: &ClusterSnapshot) -> Members {
    let view = &snapshot.view;
    let mut up = BTreeMap::new();
    for (node, state) in &view.peers {
        if let PeerState::Up { boot_id } = state
            && view.is_up(*node)
        {
            up.insert(*node, *boot_id);
        }
    }
    let nodes = snapshot.current_nodes().into_keys().chain([view.me]);
    let has_authority_key = nodes.filter_map(|node| Some((node, snapshot.settings_of(node)?.is_issuer()))).collect();
    Members { me: view.me, layouts: Arc::clone(&view.layouts), up, has_authority_key }
}

fn name_of(rules: &PeerRules, node: NodeId) -> String {
    rules.nodes.get(&node).map_or_else(|| node.to_string(), |keys| keys.name.clone())
}

/// Returns the candidate that is called `name`, or else `name` as an id.
fn find<'a>(
    rules: &PeerRules,
    candidates: impl Iterator<Item = &'a NodeId>,
    name: &str,
) -> Result<NodeId, AdmissionError> {
    let mut named = candidates.filter(|id| name_of(rules, **id) == name);
    match (named.next(), named.next()) {
        (Some(id), None) => Ok(*id),
        (Some(_), Some(_)) => Err(AdmissionError::Ambiguous(name.into())),
        (None, _) => {
            let id = name.parse().ok().filter(|id: &NodeId| id.to_string() == name);
            Ok(id.ok_or_else(|| AccessError::NotFound(format!("node {name:?}")))?)
        }
    }
}
