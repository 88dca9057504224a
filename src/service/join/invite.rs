//! Creates tickets, on a running issuer or from a cluster directory.

use super::ticket::{Invitation, Ticket};
use crate::policies::AccessError;
use dunlin_api::{NewTicket, TicketRequest};
use dunlin_core::membership::MAX_ZONE_BYTES;
use dunlin_host::settings::{NAME_RULE, is_name};
use dunlin_host::tls::certificates::{Authority, CertificateError};
use dunlin_model::base::{ClusterId, NodeId, WallTime};

/// Default lifetime of a ticket.
const DEFAULT_VALID_SECONDS: u64 = 3600;

/// Maximum lifetime of a ticket, which is a credential for the cluster.
const MAX_VALID_SECONDS: u64 = 30 * 24 * 3600;

/// Maximum number of seed addresses in a ticket. The limit keeps tickets short.
const MAX_SEEDS: usize = 4;

/// The node that accepts a ticket.
#[derive(Debug, Clone)]
pub struct TicketIssuer {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The peer address, as `host:port`.
    pub address: String,
}

/// The reason that a ticket cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum InviteError {
    /// The name of the new node is invalid.
    #[error("invalid node name: {NAME_RULE} are allowed")]
    Name,
    /// The name of the zone is too long.
    #[error("a zone name may have at most {MAX_ZONE_BYTES} bytes")]
    Zone,
    /// The lifetime is out of range.
    #[error("a ticket must be valid for 1 second to 30 days")]
    Validity,
    /// Only these other nodes are issuers.
    #[error(
        "this node cannot admit new nodes because its tls.authority_key is not set; send the request to {0}, or set it on this node"
    )]
    NotAnIssuer(String),
    /// No node has the CA key.
    #[error("no node can admit new nodes; copy ca-key.pem to a node, set its tls.authority_key and restart it")]
    NoIssuer,
    /// The CA cannot be loaded or used.
    #[error("cannot use the certificate authority: {0}")]
    Authority(#[from] CertificateError),
    /// The ticket could not be stored.
    #[error(transparent)]
    Access(#[from] AccessError),
}

impl TicketIssuer {
    /// Validates the request and creates the ticket. `seeds` are membership addresses of some nodes.
    pub fn issue(
        &self,
        authority: &Authority,
        cluster: ClusterId,
        request: &TicketRequest,
        seeds: Vec<String>,
        now: WallTime,
    ) -> Result<NewTicket, InviteError> {
        Ok(self.describe(&self.ticket(authority, cluster, request, seeds, now)?, now))
    }

    pub(super) fn describe(&self, ticket: &Ticket, now: WallTime) -> NewTicket {
        let valid_seconds = ticket.invitation.expires.saturating_sub(now.0 / 1000);
        let issuer = self.name.clone();
        let issuer_address = self.address.clone();
        NewTicket { id: None, ticket: ticket.to_string(), issuer, issuer_address, valid_seconds }
    }

    pub(super) fn ticket(
        &self,
        authority: &Authority,
        cluster: ClusterId,
        request: &TicketRequest,
        mut seeds: Vec<String>,
        now: WallTime,
    ) -> Result<Ticket, InviteError> {
        let valid_seconds = request.valid_seconds.unwrap_or(DEFAULT_VALID_SECONDS);
        if request.name.as_deref().is_some_and(|name| !is_name(name)) {
            return Err(InviteError::Name);
        }
        if request.zone.len() > MAX_ZONE_BYTES {
            return Err(InviteError::Zone);
        }
        if !(1..=MAX_VALID_SECONDS).contains(&valid_seconds) {
            return Err(InviteError::Validity);
        }
        let invitation = Invitation {
            number: rand::random(),
            cluster,
            issuer: self.id,
            name: request.name.clone().unwrap_or_default(),
            zone: request.zone.clone(),
            expires: now.0 / 1000 + valid_seconds,
        };
        seeds.truncate(MAX_SEEDS);
        Ok(Ticket::new(authority, invitation, self.address.clone(), seeds)?)
    }
}
