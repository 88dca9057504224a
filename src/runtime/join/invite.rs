//! Creates tickets, on a running issuer or from a cluster directory.

use super::ticket::{Invitation, Ticket};
use crate::base::{ClusterId, NodeId, WallTime};
use crate::membership::MAX_ZONE_BYTES;
use crate::runtime::settings::{NAME_RULE, is_name};
use crate::runtime::tls::certificates::{Authority, CertificateError};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Default lifetime of a ticket.
const DEFAULT_VALID_SECONDS: u64 = 3600;

/// Maximum lifetime of a ticket, which is a credential for the cluster.
const MAX_VALID_SECONDS: u64 = 30 * 24 * 3600;

/// Maximum number of seed addresses in a ticket. The limit keeps tickets short.
const MAX_SEEDS: usize = 4;

/// The settings of a new ticket.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TicketRequest {
    /// Limits the ticket to one node with this name. Without it, the ticket admits any number of nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// The zone of the nodes that do not set their own.
    #[serde(default)]
    pub(crate) zone: String,
    /// The ticket's lifetime in seconds. Defaults to one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2592000)]
    pub(crate) valid_seconds: Option<u64>,
}

/// A newly created ticket.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct NewTicket {
    /// The value to pass to `dunlin serve --join`. Treat it like a password.
    pub(crate) ticket: String,
    /// The name of the node that accepts the ticket.
    pub(crate) issuer: String,
    /// That node's peer address, which new nodes must be able to reach.
    pub(crate) issuer_address: String,
    /// The ticket's lifetime in seconds.
    pub(crate) valid_seconds: u64,
}

/// The node that accepts a ticket.
#[derive(Debug, Clone)]
pub(crate) struct TicketIssuer {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The peer address, as `host:port`.
    pub(crate) address: String,
}

/// The reason that a ticket cannot be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InviteError {
    #[error("invalid node name: {NAME_RULE} are allowed")]
    Name,
    #[error("a zone name may have at most {MAX_ZONE_BYTES} bytes")]
    Zone,
    #[error("a ticket must be valid for 1 second to 30 days")]
    Validity,
    #[error(
        "this node cannot admit new nodes because its tls.authority_key is not set; send the request to the first \
         node of `dunlin cluster init`, or run `dunlin cluster invite --dir DIR`"
    )]
    NotAnIssuer,
    #[error("cannot use the certificate authority: {0}")]
    Authority(#[from] CertificateError),
}

impl TicketRequest {
    /// Validates the request and creates the ticket. `seeds` are membership addresses of some nodes.
    pub(crate) fn issue(
        &self,
        authority: &Authority,
        cluster: ClusterId,
        issuer: &TicketIssuer,
        mut seeds: Vec<String>,
        now: WallTime,
    ) -> Result<NewTicket, InviteError> {
        let valid_seconds = self.valid_seconds.unwrap_or(DEFAULT_VALID_SECONDS);
        if self.name.as_deref().is_some_and(|name| !is_name(name)) {
            return Err(InviteError::Name);
        }
        if self.zone.len() > MAX_ZONE_BYTES {
            return Err(InviteError::Zone);
        }
        if !(1..=MAX_VALID_SECONDS).contains(&valid_seconds) {
            return Err(InviteError::Validity);
        }
        let invitation = Invitation {
            number: rand::random(),
            cluster,
            issuer: issuer.id,
            name: self.name.clone().unwrap_or_default(),
            zone: self.zone.clone(),
            expires: now.0 / 1000 + valid_seconds,
        };
        seeds.truncate(MAX_SEEDS);
        let ticket = Ticket::new(authority, invitation, issuer.address.clone(), seeds)?.to_string();
        Ok(NewTicket { ticket, issuer: issuer.name.clone(), issuer_address: issuer.address.clone(), valid_seconds })
    }
}
