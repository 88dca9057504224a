//! Decides which writes get an idempotency key.

use super::cluster::Cluster;
use super::request::Request;
use super::request_error::RequestError;
use super::retry::InDoubt;
use super::strong_keys::Kind;
use hyper::header::IF_NONE_MATCH;

/// Adds an idempotency key as [`Cluster::send`] describes. A plain write of an eventual key gets none, because the key
/// would make it need a majority and a consensus round.
pub(super) async fn with_automatic_key(cluster: &Cluster, request: Request) -> Result<Request, RequestError> {
    if request.can_have_automatic_key()
        && (cluster.retry_policy().in_doubt == InDoubt::Report || request.patches_key())
        && let Some(key) = &request.key
        && (request.is_conditional() || Box::pin(kind_of(cluster, key)).await? == Kind::Strong)
    {
        return Ok(request.with_automatic_key());
    }
    Ok(cluster.automatic_keys().add_to(request))
}

/// Predicts whether `key` is strong, and asks a node if no similar key has had a response.
pub(super) async fn kind_of(cluster: &Cluster, key: &[u8]) -> Result<Kind, RequestError> {
    let keys = cluster.automatic_keys();
    if let Some(kind) = keys.predict(key) {
        return Ok(kind);
    }
    // This read needs no quorum and returns no value. A strong key refuses its parameters.
    let question = Request::get(key).query("r", "1").query("sloppy", "true").header(IF_NONE_MATCH, "*");
    match cluster.send_unchanged(question).await {
        Err(RequestError::Refused(problem)) if problem.detail.contains("strong key") => {
            keys.record_kind(key, Kind::Strong);
            Ok(Kind::Strong)
        }
        // The write has not been sent, so its outcome is known.
        Err(RequestError::Unavailable(reason) | RequestError::OutcomeUnknown(reason)) => {
            Err(RequestError::Unavailable(reason))
        }
        // The write reports any other error itself.
        Ok(_) | Err(RequestError::Refused(_)) => Ok(Kind::Eventual),
    }
}
