//! `POST /admin/recover`, and the errors of requests that change the prefixes in the layout.

use super::access::parse_json;
use crate::audit::with_change;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{Code, Recovered, RecoveryRequest};
use dunlin_service::policies::AccessError;
use dunlin_service::prefixes::PrefixAdminError;
use hyper::StatusCode;
use serde_json::json;

const MAX_BODY_BYTES: usize = 1 << 10;

/// Force the recovery of strong keys
///
/// Use it after a restore of the whole cluster, or after a majority of the replicas of a partition have lost their disks.
/// Acknowledged writes that were only on the lost disks are lost, and transactions may be left partially applied. All
/// nodes must be up. The response is sent once strong keys are usable again.
#[utoipa::path(
    post, path = "/admin/recover", tag = "layout",
    request_body(content = RecoveryRequest, example = json!({"accept_data_loss": true})),
    responses((status = 200, description = "The recovery is complete", body = Recovered)),
)]
pub(super) async fn force_recovery(request: ApiRequest) -> Result<Response, Problem> {
    let RecoveryRequest { accept_data_loss } = parse_json(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    if !accept_data_loss {
        let reason = "must confirm that acknowledged writes and parts of transactions may be lost";
        return Err(Problem::invalid_parameter("accept_data_loss", reason, &["true"]));
    }
    let base_revision = request.state.admin()?.prefixes.force_recovery(&request.state.service).await?;
    let change = json!({"forced_recovery": base_revision});
    Ok(with_change(response::json(StatusCode::OK, &Recovered { base_revision }), change))
}

impl From<PrefixAdminError> for Problem {
    fn from(error: PrefixAdminError) -> Problem {
        use PrefixAdminError as Error;
        let detail = error.to_string();
        match error {
            Error::NotEmpty(_) => Problem::new(Code::NamespaceNotEmpty, detail),
            Error::NotDurable | Error::PeerNotDurable(_) | Error::NothingToRecover => {
                Problem::new(Code::ParameterInvalid, detail)
            }
            Error::PartitionRule(_) => Problem::invalid("partition_segments", detail),
            Error::ConfiguredStrong => Problem::invalid("consistency", detail),
            Error::RequestedInside(_) => Problem::invalid("prefix", detail),
            Error::Policy(error) => AccessError::from(error).into(),
            Error::Counters(_) => Problem::invalid("type", detail),
            Error::NodesDown(_) => Problem::transient(Code::TooFewReplicas, detail),
            Error::ChangeInProgress | Error::OutdatedLayouts => Problem::transient(Code::NotReady, detail),
            Error::Incomplete => Problem::new(Code::OutcomeUnknown, detail).in_doubt(),
            Error::Layout(error) => error.into(),
            Error::Listing(error) => error.into(),
        }
    }
}
