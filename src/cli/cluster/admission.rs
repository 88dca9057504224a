//! The `dunlin cluster` commands for tickets, revoked nodes and rotation.

use crate::process::table::columns;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::{RevokedNodes, Rotated, Tickets};
use dunlin_client::Method;
use serde_json::json;

pub(super) const REVOKED_NODES: &str = "/admin/revoked-nodes";

#[derive(clap::Subcommand)]
pub(crate) enum AdmissionCommand {
    /// List the tickets that can still be used
    Tickets(AdminArgs),
    /// Revoke a ticket; nodes that have already joined with it stay members
    RevokeTicket {
        /// The id that `dunlin cluster tickets` shows
        id: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Refuse a member that is not in the layout, such as a gateway
    Revoke(NodeArgs),
    /// List the nodes that were removed, declared dead or revoked
    Revoked(AdminArgs),
    /// Let a removed or revoked node, and any copy of its disk, connect again
    Readmit(NodeArgs),
    /// Replace the CA and the context token secret without restarts, and end all tickets and scoped tokens
    Rotate(AdminArgs),
}

#[derive(clap::Args)]
pub(crate) struct NodeArgs {
    /// Node name or id
    node: String,
    #[command(flatten)]
    admin: AdminArgs,
}

impl AdmissionCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Tickets(admin) => admin.print("/admin/tickets", ticket_table),
            Self::RevokeTicket { id, admin } => change(&admin, Method::DELETE, "/admin/tickets", &id, "revoked"),
            Self::Revoke(NodeArgs { node, admin }) => change(&admin, Method::PUT, REVOKED_NODES, &node, "revoked"),
            Self::Revoked(admin) => admin.print(REVOKED_NODES, node_table),
            Self::Readmit(NodeArgs { node, admin }) => {
                change(&admin, Method::DELETE, REVOKED_NODES, &node, "readmitted")
            }
            Self::Rotate(admin) => {
                let rotated: Rotated = admin.request(Method::POST, "/admin/rotate", None)?;
                let authority = match rotated.authority {
                    true => "rotated the CA; each issuer writes its new ca.pem and ca-key.pem to its data directory",
                    false => "the CA is unchanged because nodes set tls.self_issued; replace it in their shared files",
                };
                admin.show(
                    &rotated,
                    &format!("rotated the context token secret and ended all tickets and scoped tokens\n{authority}\n"),
                )
            }
        }
    }
}

fn change(admin: &AdminArgs, method: Method, collection: &str, name: &str, result: &str) -> Result<()> {
    admin.request::<()>(method, &format!("{collection}/{name}"), None)?;
    admin.show(&json!({result: name}), &format!("{result} {name}\n"))
}

fn ticket_table(list: &Tickets) -> String {
    let rows = list.tickets.iter().map(|ticket| {
        let node = ticket.name.clone().unwrap_or_else(|| "any".into());
        [ticket.id.clone(), ticket.issuer.clone(), node, ticket.creator.clone(), ticket.expires_at.to_string()]
    });
    columns(&["ID", "ISSUER", "NODE", "CREATOR", "EXPIRES"], rows)
}

fn node_table(list: &RevokedNodes) -> String {
    let rows = list.nodes.iter().map(|node| {
        let reason = if node.dead { "dead" } else { "removed" };
        [node.id.clone(), node.name.clone(), reason.into()]
    });
    columns(&["ID", "NAME", "REASON"], rows)
}
