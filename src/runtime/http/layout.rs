//! `/admin/layout`: what operators do to the layout.

use super::answer::{self, Response};
use super::audit::changing;
use super::problem::{Code, Problem};
use crate::node::{ApplyError, TransferMode};
use crate::ring::ChangeError;
use crate::runtime::cluster::layout_service::{ChangeRequest, LayoutService, LayoutServiceError};
use hyper::StatusCode;
use serde_json::json;

/// Longest request of an operator: one change.
pub(super) const MAX_CHANGE_BYTES: usize = 64 << 10;

/// `GET /admin/layout`
pub(super) fn report(desk: &LayoutService) -> Response {
    answer::json(StatusCode::OK, &desk.report())
}

/// `GET /admin/layout/plan`
pub(super) fn plan(desk: &LayoutService) -> Result<Response, Problem> {
    desk.plan().map(|plan| answer::json(StatusCode::OK, &plan)).map_err(problem_of)
}

/// `POST /admin/layout/changes`
pub(super) fn stage(desk: &LayoutService, body: &[u8]) -> Result<Response, Problem> {
    let request: ChangeRequest = serde_json::from_slice(body)
        .map_err(|error| Problem::new(Code::RequestMalformed, format!("not a change of the layout: {error}")))?;
    desk.stage(&request).map_err(problem_of)?;
    let response = answer::json(StatusCode::OK, &json!({"staged": desk.report().staged}));
    Ok(changing(response, json!({"staged": request})))
}

/// `DELETE /admin/layout/changes`
pub(super) fn abort(desk: &LayoutService) -> Response {
    desk.abort();
    answer::json(StatusCode::OK, &json!({"staged": null}))
}

/// `POST /admin/layout/apply`
pub(super) async fn apply(desk: &LayoutService) -> Result<Response, Problem> {
    let version = desk.apply().await.map_err(problem_of)?;
    let applied = json!({"layout_version": version});
    Ok(changing(answer::json(StatusCode::OK, &applied), applied))
}

/// `POST /admin/layout/pause`, `POST /admin/layout/resume`
pub(super) async fn order(desk: &LayoutService, transfers: TransferMode) -> Result<Response, Problem> {
    desk.set_transfers(transfers).await.map_err(problem_of)?;
    let ordered = json!({"transfers": transfers});
    Ok(changing(answer::json(StatusCode::OK, &ordered), ordered))
}

#[allow(clippy::needless_pass_by_value, reason = "made for map_err")]
fn problem_of(error: LayoutServiceError) -> Problem {
    let code = match &error {
        LayoutServiceError::Change(ChangeError::Outdated { .. }) => Code::PreconditionFailed,
        LayoutServiceError::Unknown { .. } | LayoutServiceError::Alive(_) | LayoutServiceError::Change(_) => {
            Code::ParameterInvalid
        }
        LayoutServiceError::DiskFull(_) => Code::DiskFull,
        LayoutServiceError::Stalled => Code::OutcomeUnknown,
        LayoutServiceError::ShuttingDown => Code::NotReady,
        LayoutServiceError::Apply(error) => match error {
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
    if code == Code::OutcomeUnknown { problem.with("in_doubt", true) } else { problem }
}
