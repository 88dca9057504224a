//! The issuer's side of the join protocol. An issuer is a node that has the CA key and admits nodes with a valid
//! ticket.

use super::invite::{InviteError, TicketIssuer};
use super::message::{
    Admission, ExchangeError, JOIN_TIMEOUT, JoinRequest, JoinResponse, MAX_REQUEST_BYTES, decode, encode,
};
use super::ticket::unix_seconds;
use super::used_tickets::{RedeemError, UsedTickets};
use crate::admission::AdmissionService;
use crate::auth::Caller;
use dunlin_api::{Authorities, NewTicket, TicketRequest};
use dunlin_host::data_dir::identity::NodeIdentity;
use dunlin_host::data_dir::join_files::{AUTHORITY_FILE, AUTHORITY_KEY_FILE};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Durability, Settings, is_name};
use dunlin_host::tls::certificates::{Authority, CertificateError};
use dunlin_model::base::{ClusterId, NodeId, WallTime};
use dunlin_model::policy::{NodeKeys, PeerRules, PolicyChange, StoredTicket};
use dunlin_model::ring::Layout;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use dunlin_runtime::transport::{Close, JoinHandler, Slots};
use quinn::{Connection, VarInt};
use serde_bytes::ByteBuf;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::time::timeout;

/// Maximum concurrent join connections, which are unauthenticated. A further one closes the oldest, whose client retries.
const MAX_CONCURRENT_JOINS: usize = 256;

/// Maximum number of seeds sent to a new node.
const MAX_SEEDS: usize = 16;

/// Serves join requests on an issuer. Every node has a server, because it can become an issuer while it runs.
#[derive(Debug)]
pub struct JoinServer {
    me: TicketIssuer,
    cluster: ClusterId,
    /// The files of the CA's certificate and key. They are read for each request, because they may be replaced.
    authority_files: (PathBuf, Option<PathBuf>),
    shares_authority_key: bool,
    token_secrets: Vec<PathBuf>,
    /// The data directory, which has this node's CA after a rotation.
    directory: PathBuf,
    /// Whether this node's key changes at every start.
    self_issued: bool,
    durability: Durability,
    service: Arc<AdmissionService>,
    used_tickets: Mutex<UsedTickets>,
    slots: Slots,
}

/// The reason that a join request was denied, permanently or temporarily.
enum Denial {
    Refused(String),
    Later(String),
}

impl From<RedeemError> for Denial {
    fn from(error: RedeemError) -> Denial {
        match error {
            RedeemError::Used { .. } | RedeemError::OtherKey(_) => Denial::Refused(error.to_string()),
            RedeemError::Full | RedeemError::Persist(_) => Denial::Later(error.to_string()),
        }
    }
}

impl JoinServer {
    /// Creates the server. Fails if `tls.authority_key` is set but unusable.
    pub fn open(
        settings: &Settings,
        identity: &NodeIdentity,
        service: Arc<AdmissionService>,
    ) -> Result<Arc<JoinServer>, ServeError> {
        let node = identity.node;
        let cluster = identity.layout.cluster;
        if let Some(key_file) = &settings.tls.authority_key {
            Authority::load(cluster, &settings.tls.ca, key_file).map_err(|error| {
                let key = key_file.display();
                let ca = settings.tls.ca.display();
                ServeError::Refused(format!(
                    "tls.authority_key {key} must be the key of a certificate in {ca}: {error}"
                ))
            })?;
        }
        Ok(Arc::new(JoinServer {
            me: TicketIssuer { id: node, name: settings.node.name.clone(), address: settings.advertised_address() },
            cluster,
            authority_files: (settings.tls.ca.clone(), settings.tls.authority_key.clone()),
            shares_authority_key: settings.tls.share_authority_key,
            token_secrets: settings.cluster.secret_file.clone(),
            durability: settings.storage.durability,
            directory: settings.node.data_dir.clone(),
            self_issued: settings.tls.self_issued,
            service,
            used_tickets: Mutex::new(UsedTickets::open(&identity.directory)?),
            slots: Slots::new(MAX_CONCURRENT_JOINS),
        }))
    }

    /// Creates a ticket that this node accepts. Its lifetime starts at `now`.
    pub async fn invite(
        &self,
        request: &TicketRequest,
        creator: &Caller,
        now: WallTime,
    ) -> Result<NewTicket, InviteError> {
        if self.authority_files.1.is_none() && !self.service.appoint().await? {
            let issuers = self.service.issuers();
            return Err(if issuers.is_empty() {
                InviteError::NoIssuer
            } else {
                InviteError::NotAnIssuer(issuers.join(" or "))
            });
        }
        let ticket = self.me.ticket(&self.authority()?, self.cluster, request, seeds(&self.service.snapshot()), now)?;
        let ticket = ticket.for_storing(self.service.own_key().filter(|_| !self.self_issued));
        let invitation = &ticket.invitation;
        let id = ticket.invitation.id();
        let stored = StoredTicket {
            issuer: self.me.id,
            name: request.name.clone(),
            creator: creator.credential().to_string(),
            expires_at: WallTime(invitation.expires.saturating_mul(1000)),
            hash: invitation.hash(&ticket.secret()).to_string(),
        };
        self.service.add_ticket(&id, &stored).await?;
        Ok(NewTicket { id: Some(id), ..self.me.describe(&ticket, now) })
    }

    /// Returns the CAs whose new certificates the cluster accepts.
    pub fn accepted_authorities(&self) -> Result<Authorities, InviteError> {
        let rules = self.service.rules();
        let rotated = rules.generation().is_some();
        let path = &self.authority_files.0;
        let certificates = if rotated {
            rules.authorities().into_values().collect()
        } else {
            dunlin_host::text::read_pem(path)
                .map_err(|error| CertificateError::File { path: path.display().to_string(), error })?
        };
        Ok(Authorities { rotated, certificates, issuers: self.service.issuers() })
    }

    fn authority(&self) -> Result<Authority, CertificateError> {
        if let (certificate, Some(key)) = &self.authority_files
            && !self.service.rules().authorities().contains_key(&self.me.id)
        {
            return Authority::load(self.cluster, certificate, key);
        }
        Authority::load(self.cluster, &self.directory.join(AUTHORITY_FILE), &self.directory.join(AUTHORITY_KEY_FILE))
    }

    /// Returns the handler that the transport calls for each join connection.
    pub fn handler(self: Arc<Self>) -> JoinHandler {
        Box::new(move |connection| Box::pin(Arc::clone(&self).serve(connection)))
    }

    /// Serves one request, with limits on duration, concurrency and size.
    async fn serve(self: Arc<Self>, connection: Connection) {
        let from = connection.remote_address();
        // Limit how much an unauthenticated client can make this node buffer.
        connection.set_receive_window(VarInt::from_u32(2 * MAX_REQUEST_BYTES as u32));
        let request = timeout(JOIN_TIMEOUT, Arc::clone(&self).serve_request(&connection));
        let Some(served) = self.slots.run(request).await else { return Close::Refused.close(&connection) };
        match served {
            Ok(Ok(())) => Close::Idle.close(&connection),
            Ok(Err(reason)) => {
                tracing::debug!(%from, reason = reason.to_string(), "join request aborted");
                Close::Malformed.close(&connection);
            }
            Err(_) => Close::Idle.close(&connection),
        }
    }

    async fn serve_request(self: Arc<Self>, connection: &Connection) -> Result<(), ExchangeError> {
        let mut incoming = connection.accept_uni().await?;
        let bytes = incoming.read_to_end(MAX_REQUEST_BYTES).await?;
        let request: JoinRequest = decode(&bytes).ok_or(ExchangeError::Malformed("request"))?;
        let from = connection.remote_address();
        // Signing and fsync must not block the thread that serves peers.
        let considered = tokio::task::spawn_blocking(move || encode(&self.respond(&request, &from.to_string())));
        let reply = considered.await?;
        let mut outgoing = connection.open_uni().await?;
        outgoing.write_all(&reply).await?;
        // Fails only if the stream is already closed.
        let _ = outgoing.finish();
        // Wait until the client has read the response.
        let _ = outgoing.stopped().await;
        Ok(())
    }

    fn respond(&self, request: &JoinRequest, from: &str) -> JoinResponse {
        let JoinRequest { node, name, invitation, .. } = request;
        let view = Arc::clone(&self.service.snapshot().view);
        let skew_seconds = view.time.skews_ms.get(&view.me).map_or(0, |skew_ms| skew_ms / 1_000);
        let record =
            |(admission, keys)| match tokio::runtime::Handle::current().block_on(self.service.write(vec![keys])) {
                // The node keeps the fields of its entry only if it starts with that entry.
                Ok(()) => Ok(Admission { policies: Arc::clone(&self.service.snapshot().policies), ..admission }),
                Err(error) => Err(Denial::Later(format!("the issuer cannot record the node's key: {error}"))),
            };
        match self.admit(request, unix_seconds().saturating_add_signed(-skew_seconds)).and_then(record) {
            Ok(admission) => {
                tracing::info!(%node, name = admission.name, from, "admitted a node with a ticket");
                JoinResponse::Admitted(Box::new(admission))
            }
            Err(Denial::Refused(reason)) => {
                tracing::warn!(%node, name = JoinResponse::sanitize(name), from, number = invitation.number, "join request refused: {reason}");
                JoinResponse::Refused(reason)
            }
            Err(Denial::Later(reason)) => {
                tracing::warn!(%node, name = JoinResponse::sanitize(name), from, "join request deferred: {reason}");
                JoinResponse::Later(reason)
            }
        }
    }

    /// Returns the response, and the change that must record the node's key first.
    fn admit(&self, request: &JoinRequest, now: u64) -> Result<(Admission, PolicyChange), Denial> {
        let authority =
            self.authority().map_err(|error| Denial::Later(format!("the issuer cannot load its CA: {error}")))?;
        self.check_ticket(request, &authority, now)?;
        let version = self.service.snapshot().view.layouts.newest().cluster_version;
        request.cluster_versions.check(version).map_err(|error| Denial::Refused(error.to_string()))?;
        let unsigned = |error| Denial::Refused(format!("invalid certificate signing request: {error}"));
        let signed = authority.sign(request.node, &request.signing_request).map_err(unsigned)?;
        let mut tickets = self.used_tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier_name = tickets.check(&request.invitation, request.node, signed.key_hash)?;
        let members = self.service.snapshot();
        let name = match (request.name.as_str(), earlier_name) {
            ("", None) => unused_name(&members, &tickets),
            ("", Some(name)) | (name, _) => name.to_owned(),
        };
        check_name(&name, request, &members, tickets.starting_node(&name, now))?;
        self.check_id(request, &members)?;
        if earlier_name.is_none() && members.members.get(&request.node).is_some() {
            return Err(RedeemError::OtherKey(request.node).into());
        }
        let token_secrets = self.token_secrets.iter().map(|path| fs::read(path).map(ByteBuf::from));
        let token_secrets = token_secrets
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| Denial::Later(format!("the issuer cannot read its token secret: {error}")))?;
        let layout = serde_json::to_string(&**members.view.layout())
            .map_err(|error| Denial::Later(format!("the issuer cannot serialize its layout: {error}")))?;
        tickets.redeem(&request.invitation, request.node, &name, signed.key_hash, now)?;
        drop(tickets);
        let key = blake3::Hash::from(signed.key_hash).to_string();
        if self.service.rules().nodes.get(&request.node).is_some_and(|known| known.key != key) {
            return Err(RedeemError::OtherKey(request.node).into());
        }
        let keys = NodeKeys {
            name: name.clone(),
            key,
            had_authority_key: self.shares_authority_key,
            ticket: Some(request.invitation.id()),
            ..NodeKeys::default()
        };
        let admission = Admission {
            name,
            authority_key: self.shares_authority_key.then(|| authority.key_pem()),
            certificate: signed.certificate_pem,
            authorities: authority.certificate_pem().into(),
            token_secrets,
            layout,
            seeds: seeds(&members),
            policies: Arc::clone(&members.policies),
            durability: self.durability,
        };
        Ok((admission, PeerRules::set_keys(request.node, &keys)))
    }

    fn check_ticket(&self, request: &JoinRequest, authority: &Authority, now: u64) -> Result<(), Denial> {
        let invitation = &request.invitation;
        if invitation.cluster != self.cluster {
            let theirs = invitation.cluster;
            let ours = self.cluster;
            return refused(format!(
                "this ticket is for cluster {theirs}, but the contacted node belongs to cluster {ours}"
            ));
        }
        if invitation.issuer != self.me.id {
            let issuer = invitation.issuer;
            let me = self.me.id;
            return refused(format!("this ticket must be redeemed at node {issuer}, but the contacted node is {me}"));
        }
        if invitation.is_expired(now) {
            let since = now.saturating_sub(invitation.expires);
            return refused(format!(
                "this ticket expired {since} s ago; get a new one with `dunlin cluster invite` (with --dir, check the \
                 clock of the machine that runs it)"
            ));
        }
        self.check_secret(request, authority, WallTime(now.saturating_mul(1000)))
    }

    /// Checks that the ticket is stored and has not ended, or that it was created with the key of a CA that is still valid.
    fn check_secret(&self, request: &JoinRequest, authority: &Authority, now: WallTime) -> Result<(), Denial> {
        let invitation = &request.invitation;
        let authenticator = &self.service.authenticator;
        let unsynchronized = || Denial::Later("the issuer is waiting for its peers' users and tickets".into());
        if authenticator.awaits_rules() {
            return Err(unsynchronized());
        }
        let rules = self.service.rules();
        // `blake3::Hash` compares in constant time.
        if rules.generation().is_none() && blake3::Hash::from(invitation.secret(authority)) == request.secret {
            return Ok(());
        }
        let stored = rules
            .tickets
            .get(&invitation.id())
            .filter(|stored| stored.hash == invitation.hash(&request.secret).to_string());
        match stored.and_then(|stored| self.service.creator(&rules, stored, now)) {
            Some(Caller::Unrestricted) => Ok(()),
            Some(creator) => authenticator.authorize_policy_change(&creator).map_err(|_| unsynchronized()),
            None => refused(
                "this ticket was revoked, has ended with its creator's access or a rotation, is from before \
                 authentication was turned on, or was not issued with this cluster's authority key; \
                 get one from a running node with `dunlin cluster invite`"
                    .into(),
            ),
        }
    }

    /// Checks that the id is new. Ids are random, so a known id means that the directory was copied or reused.
    fn check_id(&self, request: &JoinRequest, members: &ClusterSnapshot) -> Result<(), Denial> {
        let node = request.node;
        let advice = "empty the data directory and join again to generate a new id";
        if self.service.rules().revoked.contains_key(&node) {
            return refused(format!("node {node} is revoked; {advice}"));
        }
        if node == self.me.id || layouts(members).iter().any(|layout| layout.node(node).is_some()) {
            return refused(format!("node {node} is already in the layout; {advice}"));
        }
        Ok(())
    }
}

/// Checks that the name is valid and unused. A wiped node that rejoined under its old name would appear to still
/// have its data. `starting` is a node that was just admitted under this name.
fn check_name(
    name: &str,
    request: &JoinRequest,
    members: &ClusterSnapshot,
    starting: Option<NodeId>,
) -> Result<(), Denial> {
    let JoinRequest { node, invitation, .. } = request;
    if !is_name(name) {
        return refused(format!("{:?} is not a valid node name", JoinResponse::sanitize(name)));
    }
    if !invitation.name.is_empty() && invitation.name != name {
        let expected = &invitation.name;
        return refused(format!("this ticket is for a node named {expected:?}, but node.name is {name:?}"));
    }
    let mut owners = layouts(members).into_iter().filter_map(|layout| layout.node_named(name));
    if let Some(owner) = owners.find(|owner| owner.id != *node) {
        let id = owner.id;
        return refused(format!(
            "{name:?} is already node {id} in the layout; choose another name. If that node is permanently lost, join under a \
             new name and run `dunlin cluster replace`. If only its data is lost, restore its node.toml, \
             certificate.pem and key.pem and start it without a ticket"
        ));
    }
    if let Some(id) = starting.filter(|id| id != node && members.members.get(id).is_none()) {
        return refused(format!("{name:?} is node {id}, which has just joined; choose another name"));
    }
    let others = members.members.values().filter(|member| member.identity.node != *node);
    let mut alive = others.filter(|member| member.state.is_reachable());
    match alive.find(|member| member.identity.name == name) {
        Some(member) => {
            let id = member.identity.node;
            let address = &member.identity.peer_address;
            refused(format!("{name:?} is node {id}, which is alive at {address}; choose another name"))
        }
        None => Ok(()),
    }
}

/// Returns the first of `node1`, `node2` and so on that no known node has.
fn unused_name(members: &ClusterSnapshot, tickets: &UsedTickets) -> String {
    let is_used = |name: &str| {
        tickets.has_name(name)
            || layouts(members).iter().any(|layout| layout.node_named(name).is_some())
            || members.members.values().any(|member| member.identity.name == name)
    };
    (1..u32::MAX).map(|number| format!("node{number}")).find(|name| !is_used(name)).unwrap_or_default()
}

fn refused(reason: String) -> Result<(), Denial> {
    Err(Denial::Refused(reason))
}

/// Returns the layout used for reads and the newest layout. They differ during a layout change.
fn layouts(members: &ClusterSnapshot) -> [&Layout; 2] {
    [members.view.layout(), members.view.layouts.newest()]
}

fn seeds(members: &ClusterSnapshot) -> Vec<String> {
    let up = members.members.values().filter(|member| member.state.is_reachable());
    up.map(|member| member.identity.membership_address.clone()).take(MAX_SEEDS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{AnonymousAccess, Authenticator};
    use crate::join::ticket::Invitation;
    use crate::join::ticket::tests::{CLUSTER, invitation};
    use dunlin_core::control::{ClusterTime, Confirmation, LiveLayouts, View};
    use dunlin_model::base::{ClusterVersion, VersionRange};
    use dunlin_model::policy::Policies;
    use dunlin_model::ring::{LayoutNode, Partitioning};
    use dunlin_runtime::cluster::control_handle::control_channel;
    use rcgen::{CertificateParams, KeyPair};
    use std::path::Path;
    use tokio::sync::watch;

    const ISSUER: NodeId = NodeId(7);

    fn layout() -> Layout {
        let node = LayoutNode {
            id: ISSUER,
            name: "a".into(),
            zone: String::new(),
            capacity: 1,
            address: "h:1".into(),
            membership_address: "h:2".into(),
        };
        Layout::first(CLUSTER, Partitioning::new(8).unwrap(), 1, vec![node]).unwrap()
    }

    fn server(directory: &Path) -> JoinServer {
        let layouts = Arc::new(LiveLayouts::single(Arc::new(layout())));
        let view = Arc::new(View {
            lacks_policies: false,
            configured_zone: String::new(),
            round_trips: Default::default(),
            slow: Default::default(),
            full: Default::default(),
            me: ISSUER,
            namespaces: Arc::default(),
            confirmation: Confirmation::Confirmed,
            time: ClusterTime::default(),
            store_check: dunlin_core::control::StoreCheck::Confirmed,
            checked_by: Default::default(),
            owner_table: Arc::new(dunlin_core::control::OwnerTable::new(ISSUER, &layouts)),
            layouts,
            peers: Default::default(),
        });
        let mut policies = Policies::default();
        policies.write(WallTime(1), ISSUER, "revoked/000000000000000d", Some(r#""dead""#.into())).unwrap();
        let authenticator = Arc::new(Authenticator::new(&policies, AnonymousAccess::Allowed, None));
        let snapshot = Arc::new(ClusterSnapshot { policies: Arc::new(policies), ..ClusterSnapshot::initial(view) });
        let service = AdmissionService::new(control_channel().0, watch::channel(snapshot).1, authenticator, None);
        let secret = directory.join("secret");
        fs::write(&secret, [5; 32]).unwrap();
        let authority = Authority::generate(CLUSTER).unwrap();
        let authority_files = (directory.join("ca.pem"), directory.join("ca-key.pem"));
        fs::write(&authority_files.0, authority.certificate_pem()).unwrap();
        fs::write(&authority_files.1, authority.key_pem()).unwrap();
        JoinServer {
            me: TicketIssuer { id: ISSUER, name: "a".into(), address: "h:1".into() },
            cluster: CLUSTER,
            authority_files: (authority_files.0, Some(authority_files.1)),
            shares_authority_key: false,
            token_secrets: vec![secret],
            durability: Durability::Fsync,
            directory: directory.into(),
            self_issued: false,
            service: Arc::new(service),
            used_tickets: Mutex::new(crate::join::used_tickets::tests::open(directory)),
            slots: Slots::new(MAX_CONCURRENT_JOINS),
        }
    }

    fn request(server: &JoinServer, invitation: Invitation, key: &KeyPair) -> JoinRequest {
        let signing_request = CertificateParams::default().serialize_request(key).unwrap();
        JoinRequest {
            cluster_versions: VersionRange::SUPPORTED,
            secret: invitation.secret(&server.authority().unwrap()),
            node: NodeId(9),
            name: invitation.name.clone(),
            signing_request: ByteBuf::from(signing_request.der().to_vec()),
            invitation,
        }
    }

    /// Returns the outcome of `request` at time `now` as text.
    fn outcome(server: &JoinServer, request: &JoinRequest, now: u64) -> String {
        match server.admit(request, now) {
            Ok((admission, _)) => format!("admitted under layout {}", admission.layout.len()),
            Err(Denial::Refused(reason)) => reason,
            Err(Denial::Later(reason)) => format!("later: {reason}"),
        }
    }

    #[test]
    fn admission_includes_the_policies() {
        let directory = tempfile::tempdir().unwrap();
        let server = server(directory.path());
        let request = request(&server, invitation(1), &KeyPair::generate().unwrap());
        let admission = server.admit(&request, unix_seconds()).ok().unwrap();
        assert_eq!(admission.0.policies, server.service.snapshot().policies);
    }

    #[test]
    fn only_unmodified_unexpired_tickets_of_this_issuer_are_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let (server, key, now) = (server(directory.path()), KeyPair::generate().unwrap(), unix_seconds());
        let good = || request(&server, invitation(1), &key);
        let supporting = |version| {
            let (oldest, newest) = (ClusterVersion(version), ClusterVersion(version));
            JoinRequest { cluster_versions: VersionRange { oldest, newest }, ..good() }
        };
        let altered = |invitation: Invitation| JoinRequest { name: invitation.name.clone(), invitation, ..good() };
        let renewed = |invitation: Invitation| request(&server, invitation, &key);
        let late = invitation(1).expires + 1;
        let refusals = [
            (
                altered(Invitation { expires: u64::MAX, ..invitation(1) }),
                now,
                "not issued with this cluster's authority",
            ),
            (
                altered(Invitation { name: "e".into(), ..invitation(1) }),
                now,
                "not issued with this cluster's authority",
            ),
            (supporting(0), now, "this binary is too old"),
            (supporting(u8::MAX), now, "this binary is too new"),
            (JoinRequest { secret: [0; 32], ..good() }, now, "not issued with this cluster's authority"),
            (good(), late, "this ticket expired 1 s ago; get a new one"),
            (renewed(Invitation { cluster: ClusterId(2), ..invitation(1) }), now, "this ticket is for cluster"),
            (
                renewed(Invitation { issuer: NodeId(8), ..invitation(1) }),
                now,
                "must be redeemed at node 0000000000000008",
            ),
            (JoinRequest { name: "e".into(), ..good() }, now, "for a node named \"d\", but node.name is \"e\""),
            (
                renewed(Invitation { name: "a".into(), ..invitation(1) }),
                now,
                "\"a\" is already node 0000000000000007 in the layout",
            ),
            (renewed(Invitation { name: "../x".into(), ..invitation(1) }), now, "is not a valid node name"),
            (JoinRequest { node: NodeId(13), ..good() }, now, "node 000000000000000d is revoked"),
            (JoinRequest { node: ISSUER, ..good() }, now, "node 0000000000000007 is already in the layout"),
            (
                JoinRequest { signing_request: ByteBuf::from(vec![0x30; 80]), ..good() },
                now,
                "invalid certificate signing request",
            ),
        ];
        for (request, at, expected) in refusals {
            let reason = outcome(&server, &request, at);
            assert!(reason.contains(expected), "{expected:?} is missing in: {reason}");
        }
        // The refused requests did not consume the ticket. The same node may retry, but another key is refused.
        for _ in 0..2 {
            assert!(outcome(&server, &good(), now).starts_with("admitted"));
        }
        let other = request(&server, invitation(1), &KeyPair::generate().unwrap());
        assert!(outcome(&server, &other, now).contains("already joined with another key"));
        assert!(outcome(&server, &JoinRequest { node: NodeId(10), ..other }, now).contains("already used"));
    }

    #[test]
    fn ticket_without_a_name_admits_several_nodes_under_distinct_names() {
        let directory = tempfile::tempdir().unwrap();
        let (server, key, now) = (server(directory.path()), KeyPair::generate().unwrap(), unix_seconds());
        let unnamed = request(&server, Invitation { name: String::new(), ..invitation(1) }, &key);
        let from = |node| JoinRequest { node: NodeId(node), ..unnamed.clone() };
        let admit = |node| server.admit(&from(node), now).ok().unwrap().0;
        assert_eq!([20, 21, 20].map(|node| admit(node).name), ["node1", "node2", "node1"]);
        assert_eq!(admit(20).authority_key, None);
        let duplicate = JoinRequest { name: "node2".into(), ..from(22) };
        assert!(outcome(&server, &duplicate, now).contains("has just joined"));
        assert!(outcome(&server, &duplicate, now + 61).starts_with("admitted"), "the first node never started");
    }
}
