//! `/admin/tickets` and `/admin/layout`: inviting nodes, and staging, planning and applying layout changes.

use super::access::granting_admin;
use super::namespaces::convert_namespaces;
use crate::audit::with_change;
use crate::protocol::endpoint::{Endpoint, Example, Kind, Location, Parameter};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{
    Applied, ChangeRequest, Code, LayoutReport, NewTicket, Role, Staged, TicketRequest, Transfers, Upgraded,
};
use dunlin_core::control::{ApplyError, TransferMode};
use dunlin_model::policy::{AfterRemoval, KeyPrefix};
use dunlin_model::ring::{ChangeError, ChangePlan};
use dunlin_service::join::InviteError;
use dunlin_service::layouts::checks::{Force, Obstacle};
use dunlin_service::layouts::error::LayoutServiceError;
use dunlin_service::layouts::service::LayoutService;
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use serde_json::json;

const MAX_BODY_BYTES: usize = 64 << 10;

pub(super) const FORCEABLE: Endpoint = Endpoint { parameters: &[FORCE], ..Endpoint::new("admin", Role::Admin) };

pub(super) const APPLY: Endpoint = Endpoint { parameters: &[FORCE, KEEP], ..FORCEABLE };

const KEEP: Parameter = Parameter {
    name: "keep",
    description: "Keeps the nodes that leave the layout as gateways, instead of revoking them.",
    ..FORCE
};

pub(super) const FORCE: Parameter = Parameter {
    name: "force",
    location: Location::Query,
    kind: Kind::Boolean,
    example: Example::Value("false"),
    description: "Skips the checks of free space and surviving replicas, and needs no votes of the nodes that the \
                  change declares dead. Acknowledged writes that only those nodes have are lost.",
};

/// Create a ticket with which new nodes can join
///
/// The node must have the key of the cluster's certificate authority, and must be running when the ticket is used.
#[utoipa::path(
    post, path = "/admin/tickets", tag = "layout",
    request_body(content = TicketRequest, example = json!({"valid_seconds": 600})),
    responses((status = 201, description = "The ticket, for `dunlin serve --join`", body = NewTicket)),
)]
pub(super) async fn create_ticket(request: ApiRequest) -> Result<Response, Problem> {
    let wanted: TicketRequest = serde_json::from_slice(&request.read_body(MAX_BODY_BYTES).await?.value)
        .map_err(|error| Problem::new(Code::RequestMalformed, format!("invalid ticket request: {error}")))?;
    granting_admin(&request).await?;
    let ticket = request.state.admin()?.issuer.invite(&wanted, &request.caller, request.state.service.now()).await?;
    let mut response = response::json(StatusCode::CREATED, &ticket);
    response::set(&mut response, CACHE_CONTROL, "no-store");
    Ok(with_change(response, json!({"ticket": ticket.id, "invited": wanted})))
}

/// Get the layout and the progress of a change
#[utoipa::path(get, path = "/admin/layout", tag = "layout", responses(
    (status = 200, description = "The layout versions, the progress of each node, and the staged changes", body = LayoutReport),
))]
pub(super) async fn get_layout(request: ApiRequest) -> Result<Response, Problem> {
    Ok(response::json(StatusCode::OK, &layouts(&request)?.report()))
}

/// Stage a layout change
///
/// Staged changes are kept only on this node, until they are applied or discarded. They survive a restart.
#[utoipa::path(
    post, path = "/admin/layout/changes", tag = "layout",
    request_body(content = ChangeRequest, example = json!({"change": "weight", "node": "node1", "capacity": 2})),
    responses((status = 200, description = "All staged changes", body = Staged)),
)]
pub(super) async fn stage_change(request: ApiRequest) -> Result<Response, Problem> {
    let layouts = layouts(&request)?;
    let change: ChangeRequest = serde_json::from_slice(&request.read_body(MAX_BODY_BYTES).await?.value)
        .map_err(|error| Problem::new(Code::RequestMalformed, format!("invalid layout change: {error}")))?;
    layouts.stage(&change).await?;
    let response = response::json(StatusCode::OK, &Staged { staged: layouts.report().staged });
    Ok(with_change(response, json!({"staged": change})))
}

/// Discard the staged changes
#[utoipa::path(delete, path = "/admin/layout/changes", tag = "layout", responses(
    (status = 200, description = "No changes are staged", body = Staged),
))]
pub(super) async fn discard_changes(request: ApiRequest) -> Result<Response, Problem> {
    layouts(&request)?.abort().await?;
    Ok(response::json(StatusCode::OK, &Staged { staged: None }))
}

/// Preview the staged changes
#[utoipa::path(get, path = "/admin/layout/plan", tag = "layout", responses(
    (status = 200, description = "The data that each node would send and receive", body = ChangePlan),
))]
pub(super) async fn get_plan(request: ApiRequest) -> Result<Response, Problem> {
    Ok(response::json(
        StatusCode::OK,
        &layouts(&request)?.plan(force(&request)?).await.inspect_err(|error| reclaim_if_needed(&request, error))?,
    ))
}

/// The chunks of deleted values may be all that keeps a change from fitting.
fn reclaim_if_needed(request: &ApiRequest, error: &LayoutServiceError) {
    if matches!(error, LayoutServiceError::Obstacle(Obstacle::NoSpace(_))) {
        request.state.large.reclaim_space();
    }
}

/// Apply the staged changes
///
/// The waiting nodes are added too, unless a staged change adds or removes a node.
#[utoipa::path(post, path = "/admin/layout/apply", tag = "layout", responses(
    (status = 200, description = "The new layout is committed. Data is transferred in the background.", body = Applied),
))]
pub(super) async fn apply_changes(request: ApiRequest) -> Result<Response, Problem> {
    let (force, after) = options(&request, &APPLY)?;
    let applied =
        layouts(&request)?.apply(force, after).await.inspect_err(|error| reclaim_if_needed(&request, error))?;
    Ok(with_change(response::json(StatusCode::OK, &applied), json!(applied)))
}

/// Undo the layout change in progress
///
/// The partitions return to the nodes that still serve their reads. New nodes that do not respond are declared dead.
#[utoipa::path(
    post,
    path = "/admin/layout/revert",
    tag = "layout",
    responses((status = 200, description = "A layout with the previous placement is committed", body = Applied)),
)]
pub(super) async fn revert_change(request: ApiRequest) -> Result<Response, Problem> {
    let applied = layouts(&request)?.revert(force(&request)?).await?;
    Ok(with_change(response::json(StatusCode::OK, &applied), json!(applied)))
}

/// Raise the cluster version
///
/// Enables the newest message and file formats that all nodes support. All nodes must be up and run the new binary.
/// Older binaries are refused from then on.
#[utoipa::path(post, path = "/admin/upgrade", tag = "layout", responses(
    (status = 200, description = "All nodes use this cluster version", body = Upgraded),
))]
pub(super) async fn upgrade_cluster(request: ApiRequest) -> Result<Response, Problem> {
    // The conversion comes first, so that no cluster of version 6 has a namespace that inherits nothing.
    if layouts(&request)?.plan_upgrade().await?.is_some() {
        convert_namespaces(&request, &KeyPrefix::default()).await?;
    }
    let upgraded = layouts(&request)?.upgrade().await?;
    Ok(with_change(response::json(StatusCode::OK, &upgraded), json!(upgraded)))
}

pub(super) fn force(request: &ApiRequest) -> Result<Force, Problem> {
    Ok(options(request, &FORCEABLE)?.0)
}

fn options(request: &ApiRequest, endpoint: &Endpoint) -> Result<(Force, AfterRemoval), Problem> {
    let mut force = Force::No;
    let mut after = AfterRemoval::Revoke;
    endpoint.visit_query(request.head.uri.query(), |name, value| {
        match value.as_slice() {
            b"true" if name == KEEP.name => after = AfterRemoval::Keep,
            b"true" => force = Force::Yes,
            b"false" => {}
            _ => return Err(Problem::invalid_parameter(name, "is not a boolean", &["true", "false"])),
        }
        Ok(())
    })?;
    Ok((force, after))
}

/// Pause data transfers in the whole cluster
#[utoipa::path(post, path = "/admin/layout/pause", tag = "layout", responses(
    (status = 200, description = "Transfers are paused", body = Transfers),
))]
pub(super) async fn pause_transfers(request: ApiRequest) -> Result<Response, Problem> {
    set_transfers(&request, TransferMode::Paused).await
}

/// Resume data transfers in the whole cluster
#[utoipa::path(post, path = "/admin/layout/resume", tag = "layout", responses(
    (status = 200, description = "Transfers are running", body = Transfers),
))]
pub(super) async fn resume_transfers(request: ApiRequest) -> Result<Response, Problem> {
    set_transfers(&request, TransferMode::Running).await
}

async fn set_transfers(request: &ApiRequest, transfers: TransferMode) -> Result<Response, Problem> {
    layouts(request)?.set_transfers(transfers).await?;
    let transfers = Transfers { transfers };
    Ok(with_change(response::json(StatusCode::OK, &transfers), json!(transfers)))
}

fn layouts(request: &ApiRequest) -> Result<&LayoutService, Problem> {
    Ok(&request.state.admin()?.layouts)
}

impl From<InviteError> for Problem {
    fn from(error: InviteError) -> Problem {
        let code = match error {
            InviteError::Access(error) => return error.into(),
            InviteError::Name | InviteError::Zone | InviteError::Validity => Code::ParameterInvalid,
            InviteError::NotAnIssuer(_) | InviteError::NoIssuer | InviteError::Authority(_) => Code::PreconditionFailed,
        };
        Problem::new(code, error.to_string())
    }
}

impl From<LayoutServiceError> for Problem {
    fn from(error: LayoutServiceError) -> Problem {
        use LayoutServiceError as Error;
        let code = match &error {
            Error::Revoked(_)
            | Error::Upgrade(_)
            | Error::Change(ChangeError::Outdated { .. } | ChangeError::NothingToRevert)
            | Error::Obstacle(
                Obstacle::NoMajority { .. }
                | Obstacle::NoReplica { .. }
                | Obstacle::Returned(_)
                | Obstacle::NoKey(_)
                | Obstacle::NotDurable(_)
                | Obstacle::FewerReplicas { .. }
                | Obstacle::QuorumTooLarge { .. },
            ) => Code::PreconditionFailed,
            Error::Unknown { .. } | Error::Alive(_) | Error::Change(_) => Code::ParameterInvalid,
            Error::DiskFull(_) | Error::Obstacle(Obstacle::NoSpace(_)) => Code::DiskFull,
            Error::Stalled | Error::Interrupted | Error::UpgradeUnconfirmed | Error::Unfinished(_) => {
                Code::OutcomeUnknown
            }
            Error::ShuttingDown | Error::Staging(_) | Error::Blocked(_) => Code::NotReady,
            Error::Apply(error) => match error {
                ApplyError::Stale { .. } | ApplyError::Lost { .. } | ApplyError::Unrelated { .. } => {
                    Code::PreconditionFailed
                }
                ApplyError::Invalid(_) => Code::ParameterInvalid,
                ApplyError::TooManyLive | ApplyError::Ending | ApplyError::Busy | ApplyError::NoMajority { .. } => {
                    Code::NotReady
                }
                ApplyError::OutcomeUnknown { .. } => Code::OutcomeUnknown,
            },
        };
        let problem = Problem::new(code, error.to_string());
        if code == Code::OutcomeUnknown { problem.in_doubt() } else { problem }
    }
}
