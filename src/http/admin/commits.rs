//! The routes with which a continuous backup keeps transactions whole.

use crate::audit::without_audit;
use crate::protocol::endpoint::{Endpoint, Scope};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{ApiRequest, Route};
use dunlin_api::{Code, Commits, Role};
use dunlin_core::replication::{CommitPause, Options, Outcome, StrongCommand, StrongOperation, StrongOutcome};
use hyper::StatusCode;
use utoipa_axum::routes;

const COMMITS: Endpoint = Endpoint { operation: "commits", role: Role::Admin, scope: Scope::AllKeys, parameters: &[] };

pub(super) fn routes() -> [Route; 3] {
    [
        Route::new(COMMITS, routes!(identify_commits)).errors(&[&[Code::TooFewReplicas]]),
        Route::new(COMMITS, routes!(pause_commits)),
        Route::new(COMMITS, routes!(resume_commits)),
    ]
}

/// Identify the commits so far
///
/// `dunlin backup --follow` compares the ids from before and after it has read the changed keys.
#[utoipa::path(get, path = "/admin/commits", tag = "backup", responses(
    (status = 200, description = "The id", body = Commits),
))]
async fn identify_commits(request: ApiRequest) -> Result<Response, Problem> {
    let count = execute(&request, StrongOperation::CountCommits).await?;
    Ok(response::json(StatusCode::OK, &Commits { id: count.map(|count| count.to_string()) }))
}

/// Pause commits
///
/// For three seconds, transactions that write several keys wait for up to half of their timeouts.
#[utoipa::path(put, path = "/admin/commits/pause", tag = "backup", responses(
    (status = 204, description = "The request was sent to all nodes"),
))]
async fn pause_commits(request: ApiRequest) -> Result<Response, Problem> {
    execute(&request, StrongOperation::PauseCommits(CommitPause::Start)).await?;
    Ok(without_audit(response::empty(StatusCode::NO_CONTENT)))
}

/// Resume commits
///
/// Ends a pause early.
#[utoipa::path(delete, path = "/admin/commits/pause", tag = "backup", responses(
    (status = 204, description = "The request was sent to all nodes"),
))]
async fn resume_commits(request: ApiRequest) -> Result<Response, Problem> {
    execute(&request, StrongOperation::PauseCommits(CommitPause::End)).await?;
    Ok(without_audit(response::empty(StatusCode::NO_CONTENT)))
}

async fn execute(request: &ApiRequest, operation: StrongOperation) -> Result<Option<u64>, Problem> {
    let command = StrongCommand::new(operation, Options::default().timeout_ms);
    match request.state.service.core().execute_strong(command).await {
        Outcome::Failed(failure) => Err(failure.into()),
        Outcome::Strong(StrongOutcome::Commits(count)) => Ok(count),
        _ => Ok(None),
    }
}
