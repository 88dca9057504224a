//! Listing and revoking tickets and nodes, and rotating the cluster's secrets.

use super::access::{granting_admin, name};
use crate::audit::with_change;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{Authorities, Code, RevokedNodes, Rotated, Tickets};
use dunlin_service::admission::{AdmissionError, AdmissionService};
use hyper::StatusCode;
use serde_json::json;

/// List the tickets
#[utoipa::path(get, path = "/admin/tickets", tag = "layout", responses(
    (status = 200, description = "The tickets that can still be used, without their secrets", body = Tickets),
))]
pub(super) async fn list_tickets(request: ApiRequest) -> Result<Response, Problem> {
    let tickets = request.state.admin()?.admission.tickets(request.state.service.now());
    Ok(response::json(StatusCode::OK, &Tickets { tickets }))
}

/// Revoke a ticket
///
/// Nodes that have already joined with it stay members.
#[utoipa::path(
    delete, path = "/admin/tickets/{id}", tag = "layout",
    params(("id" = String, Path, description = "The id of the ticket", example = "4f1c9a7be2d05836")),
    responses((status = 204, description = "The ticket was revoked")),
)]
pub(super) async fn revoke_ticket(request: ApiRequest) -> Result<Response, Problem> {
    let id = name(&request)?;
    for_change(&request)?.revoke_ticket(&id).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"ticket": id, "revoked": true})))
}

/// List the revoked nodes
#[utoipa::path(get, path = "/admin/revoked-nodes", tag = "layout", responses(
    (status = 200, description = "The nodes that were removed, declared dead or revoked", body = RevokedNodes),
))]
pub(super) async fn list_revoked_nodes(request: ApiRequest) -> Result<Response, Problem> {
    let nodes = request.state.admin()?.admission.revoked_nodes();
    Ok(response::json(StatusCode::OK, &RevokedNodes { nodes }))
}

/// Revoke a node that is not in the layout
#[utoipa::path(
    put, path = "/admin/revoked-nodes/{node}", tag = "layout",
    params(("node" = String, Path, description = "The name or id of the node", example = "9a7be2d058364f1c")),
    responses((status = 204, description = "The node may no longer connect")),
)]
pub(super) async fn revoke_node(request: ApiRequest) -> Result<Response, Problem> {
    let node = name(&request)?;
    for_change(&request)?.revoke_node(&node).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"node": node, "revoked": true})))
}

/// Readmit a revoked node
///
/// Every copy of the node's disk gives access again. A node that was declared dead cannot be readmitted.
#[utoipa::path(
    delete, path = "/admin/revoked-nodes/{node}", tag = "layout",
    params(("node" = String, Path, description = "The name or id of the node", example = "9a7be2d058364f1c")),
    responses((status = 204, description = "The node may connect again")),
)]
pub(super) async fn readmit_node(request: ApiRequest) -> Result<Response, Problem> {
    let node = name(&request)?;
    granting_admin(&request).await?;
    for_change(&request)?.readmit_node(&node).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"node": node, "revoked": false})))
}

/// List the certificate authorities and the issuers
#[utoipa::path(get, path = "/admin/authorities", tag = "access", responses(
    (status = 200, description = "The CAs whose new peer certificates the cluster accepts", body = Authorities),
))]
pub(super) async fn list_authorities(request: ApiRequest) -> Result<Response, Problem> {
    Ok(response::json(StatusCode::OK, &request.state.admin()?.issuer.accepted_authorities()?))
}

/// Rotate the certificate authority and the context token secret
///
/// All tickets end. Context tokens from before the rotation are accepted for another hour.
#[utoipa::path(post, path = "/admin/rotate", tag = "access", responses(
    (status = 200, description = "The rotation is durable on this node and is being replicated", body = Rotated),
))]
pub(super) async fn rotate_secrets(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let rotated = for_change(&request)?.rotate(|| service.now()).await?;
    Ok(with_change(response::json(StatusCode::OK, &rotated), json!({"rotated": rotated})))
}

fn for_change(request: &ApiRequest) -> Result<&AdmissionService, Problem> {
    request.state.service.authenticator().authorize_policy_change(&request.caller)?;
    Ok(&request.state.admin()?.admission)
}

impl From<AdmissionError> for Problem {
    fn from(error: AdmissionError) -> Problem {
        match error {
            AdmissionError::Access(error) => error.into(),
            other => Problem::new(Code::PreconditionFailed, other.to_string()),
        }
    }
}
