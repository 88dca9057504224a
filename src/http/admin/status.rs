//! Health checks and the node's view of the cluster.

use crate::protocol::endpoint::{Endpoint, Kind, Parameter, query};
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, RETRY_AFTER_SECONDS, Response};
use crate::routing::ApiRequest;
use dunlin_api::{
    CallerInfo, ClusterEvents, ClusterStatus, Code, History, KeyGrant, KeyPlacement, Live, NodeReports, Partitions,
    Ready, Ring, RingPartition, Role, Timestamp, text_or_base64,
};
use hyper::StatusCode;
use hyper::header::RETRY_AFTER;

pub(super) const HISTORY: Endpoint = Endpoint { parameters: &[NODE], ..Endpoint::new("cluster", Role::Metrics) };

const NODE: Parameter = query(
    "node",
    Kind::Text,
    "node1",
    "The name or the id of a member. Without it, the samples of all nodes are added up.",
);

/// Liveness probe
#[utoipa::path(get, path = "/livez", tag = "status", responses(
    (status = 200, description = "The process is running", body = Live),
))]
pub(super) async fn get_liveness() -> Response {
    response::json(StatusCode::OK, &Live { live: true })
}

/// Readiness probe
#[utoipa::path(get, path = "/readyz", tag = "status", responses(
    (status = 200, description = "The node is ready for client requests", body = Ready),
    (status = 503, description = "The node is not ready, for the listed reasons", body = Ready),
))]
pub(super) async fn get_readiness(request: ApiRequest) -> Response {
    let status = request.state.service.core().status();
    let is_draining = request.state.is_draining();
    let draining = is_draining.then(|| "the node is shutting down".to_owned());
    let reasons = draining.into_iter().chain(status.reasons.iter().cloned()).collect();
    if status.ready && !is_draining {
        return response::json(StatusCode::OK, &Ready { ready: true, reasons });
    }
    let mut response = response::json(StatusCode::SERVICE_UNAVAILABLE, &Ready { ready: false, reasons });
    response::set(&mut response, RETRY_AFTER, RETRY_AFTER_SECONDS);
    response
}

/// Get this node's view of the cluster
///
/// If all grants of the caller have a prefix, `hints`, `transfers`, `bootstrap`, `stored_bytes`, `directory_bytes` and `memory` are empty,
/// because they depend on the data of other users. So are `setting_differences`, `limited_quorums`,
/// `unfinished_restores`, `last_backups`, `certificate_problems` and `outliers`.
#[utoipa::path(get, path = "/cluster", tag = "status", responses(
    (status = 200, description = "Members, layout version, hints and transfers", body = ClusterStatus),
))]
pub(super) async fn get_cluster(request: ApiRequest) -> Response {
    let service = &request.state.service;
    let mut status = status_with_outliers(&request);
    status.local_quorum_default = service.has_local_quorum_default();
    if request.caller.authorize(Role::Metrics, b"").is_err() {
        status = ClusterStatus { hints: Vec::new(), transfers: Vec::new(), bootstrap: None, memory: None, ..status };
        status.stored_bytes = Default::default();
        status.directory_bytes = Default::default();
        status.setting_differences.clear();
        status.limited_quorums.clear();
        status.unfinished_restores.clear();
        status.last_backups.clear();
        status.outliers = Default::default();
    } else if let Some(admin) = &request.state.admin {
        status.certificate_problems = admin.admission.certificate_problems();
    }
    if request.caller.authorize(Role::Admin, b"").and(service.authenticator().check_majority(&request.caller)).is_err()
    {
        status.outliers.redact();
    } else if let Some(admin) = &request.state.admin {
        status.busiest_callers = admin.history.busiest_callers();
        for busy in &mut status.busiest_callers {
            busy.note = service.authenticator().rules().note_of(&busy.caller);
        }
    }
    response::json(StatusCode::OK, &status)
}

/// Returns this node's status, completed with the outliers that all nodes have reported.
pub(super) fn status_with_outliers(request: &ApiRequest) -> ClusterStatus {
    let mut status = ClusterStatus::clone(&request.state.service.core().status());
    if let Some(admin) = &request.state.admin {
        status.outliers = admin.history.outliers(status.partitions);
    }
    status
}

/// Get the state and the request counters of every node
///
/// This node asks the members that are up, and leaves out those that do not respond within 500 ms. The result is reused
/// for 250 ms.
#[utoipa::path(get, path = "/cluster/nodes", tag = "status", responses(
    (status = 200, description = "One report for each node that responded", body = NodeReports),
))]
pub(super) async fn get_node_reports(request: ApiRequest) -> Result<Response, Problem> {
    let reports = &request.state.admin()?.reports;
    Ok(response::json(StatusCode::OK, &*reports.collect().await))
}

/// Get the measurements of the last hour
///
/// Every node keeps the samples of all nodes in memory, so those of a node that is down remain available.
#[utoipa::path(get, path = "/cluster/history", tag = "status", responses(
    (status = 200, description = "One sample for every 10 seconds", body = History),
))]
pub(super) async fn get_history(request: ApiRequest) -> Result<Response, Problem> {
    let status = request.state.service.core().status();
    let mut node = None;
    HISTORY.visit_query(request.head.uri.query(), |_, value| {
        let value = String::from_utf8_lossy(&value);
        let named = status.members.iter().filter(|member| member.name == value || member.id.to_string() == value);
        // A node may have the name of the node that it has replaced.
        let member = named.min_by_key(|member| member.state);
        node = Some(member.ok_or_else(|| Problem::new(Code::NotFound, "no member has this name or id"))?.id);
        Ok(())
    })?;
    let history = &request.state.admin()?.history;
    Ok(response::json(StatusCode::OK, &history.samples(node)))
}

/// List the recent events of the cluster
#[utoipa::path(get, path = "/cluster/events", tag = "status", responses(
    (status = 200, description = "The last 256 events, such as failures, restarts and layout changes", body = ClusterEvents),
))]
pub(super) async fn get_events(request: ApiRequest) -> Result<Response, Problem> {
    let history = &request.state.admin()?.history;
    Ok(response::json(StatusCode::OK, &history.events()))
}

/// Get the caller's name and permissions
#[utoipa::path(get, path = "/whoami", tag = "access", responses(
    (status = 200, description = "The caller. On a cluster without users and tokens, it is an anonymous admin.", body = CallerInfo),
))]
pub(super) async fn get_caller(request: ApiRequest) -> Result<Response, Problem> {
    let name = request.caller.name().to_owned();
    let grants = request.caller.grants()?;
    let caller = if request.caller.only_key().is_some() {
        let key_grant = grants.first().map(|grant| KeyGrant { role: grant.role, key: grant.prefix.to_string() });
        CallerInfo { name, grants: Vec::new(), key_grant }
    } else {
        CallerInfo { name, grants, key_grant: None }
    };
    let mut response = response::json(StatusCode::OK, &caller);
    // Imports compute TTLs from this header, so it has the cluster time instead of the local one.
    response::set(&mut response, hyper::header::DATE, Timestamp(request.state.service.now()).http_date());
    Ok(response)
}

/// List all partitions with their primaries
#[utoipa::path(get, path = "/cluster/ring", tag = "status", responses(
    (status = 200, description = "The partition table of the current layout", body = Ring),
))]
pub(super) async fn get_ring(request: ApiRequest) -> Result<Response, Problem> {
    let grants = request.caller.grants()?;
    let mut partition_keys = request.state.service.core().consistency().partition_rules();
    partition_keys.retain(|rule| grants.iter().any(|grant| rule.overlaps(&grant.prefix)));
    let status = request.state.service.core().status();
    let partitions = status.rows.iter().enumerate().map(|(partition, row)| RingPartition {
        partition,
        shard: row.group.clone(),
        primaries: row.primaries.iter().map(|id| status.name_of(*id)).collect(),
    });
    let ring = Ring {
        layout_version: status.layout_version,
        replicas: status.replicas,
        partitions: partitions.collect(),
        partition_keys,
    };
    Ok(response::json(StatusCode::OK, &ring))
}

/// Get the nodes that store a key
#[utoipa::path(get, path = "/cluster/ring/{key}", tag = "status", responses(
    (status = 200, description = "The primaries and fallbacks of the key, with their reachability", body = KeyPlacement),
))]
pub(super) async fn get_key_placement(request: ApiRequest) -> Result<Response, Problem> {
    let key = request.state.service.place(path::decode_key(request.raw_path_parameter())?);
    let status = request.state.service.core().status();
    let found = status.partition_of(&key).and_then(|partition| Some((partition, status.rows.get(partition)?)));
    let (partition, row) = found.ok_or_else(|| Problem::new(Code::NotReady, "this node has no layout yet"))?;
    let (key, key_b64) = text_or_base64(key.as_bytes());
    let primaries = status.preferred(&row.primaries);
    let fallbacks = status.preferred(&row.fallbacks);
    let shard = row.group.clone();
    let layout_version = status.layout_version;
    let placement = KeyPlacement { key, key_b64, partition, shard, layout_version, primaries, fallbacks };
    Ok(response::json(StatusCode::OK, &placement))
}

/// List the partitions stored on this node
///
/// Two replicas of a partition are in sync if their `clock` and `data` hashes are equal.
#[utoipa::path(get, path = "/cluster/partitions", tag = "status", responses(
    (status = 200, description = "The size and hashes of each partition that this node is a primary of", body = Partitions),
))]
pub(super) async fn get_partitions(request: ApiRequest) -> Response {
    response::json(
        StatusCode::OK,
        &Partitions { partitions: request.state.service.core().status().local_partitions.to_vec() },
    )
}
