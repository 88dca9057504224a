//! Tells from `GET /cluster/namespaces` which keys are strong.

use super::cluster::Cluster;
use super::connection::{Client, ClientError};
use super::request::{Request, Response};
use super::request_error::RequestError;
use arc_swap::ArcSwapOption;
use dunlin_api::{Consistency, NamespaceList, header};
use dunlin_model::policy::KeyPrefix;
use hyper::{Method, StatusCode};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the client relies on a list of namespaces, unless a response contradicts it.
const MAX_AGE: Duration = Duration::from_secs(10);

/// The prefixes of the strong namespaces.
#[derive(Debug, Default)]
pub(super) struct StrongKeys {
    prefixes: ArcSwapOption<(Instant, Vec<KeyPrefix>)>,
    /// Lets concurrent calls share a request.
    fetching: tokio::sync::Mutex<()>,
}

impl StrongKeys {
    /// Returns whether `key` is strong. If a proxy withholds the list, all keys count as eventual.
    pub(super) async fn includes(&self, cluster: &Cluster, key: &[u8]) -> Result<bool, RequestError> {
        if let Some(is_strong) = self.listed(key) {
            return Ok(is_strong);
        }
        let _turn = tokio::time::timeout(cluster.retry_policy().retry_for, self.fetching.lock()).await;
        if self.listed(key).is_none() {
            let list = match Box::pin(cluster.fail_over(Request::raw(Method::GET, "/cluster/namespaces"), fetch)).await
            {
                Ok((_, list)) => list.map_or_else(Vec::new, |list| list.namespaces),
                // The write reports this error itself.
                Err(RequestError::Refused(_)) => return Ok(false),
                // The write has not been sent, so its outcome is known.
                Err(RequestError::Unavailable(reason) | RequestError::OutcomeUnknown(reason)) => {
                    return Err(RequestError::Unavailable(reason));
                }
            };
            let strong = list.into_iter().filter(|namespace| namespace.consistency == Some(Consistency::Strong));
            self.prefixes.store(Some(Arc::new((Instant::now(), strong.map(|namespace| namespace.prefix).collect()))));
        }
        Ok(self.listed(key).unwrap_or_default())
    }

    /// Forgets the list if a successful request contradicts it, or may have changed a namespace.
    pub(super) fn observe(&self, request: &Request, response: &Response) {
        let key = request.key.as_ref().filter(|_| request.path.starts_with("/kv/") && response.status.is_success());
        let is_strong = response.header(header::CONSISTENCY) == Some("strong");
        if key.and_then(|key| self.listed(key)) == Some(!is_strong) || request.path.starts_with("/admin/namespaces") {
            self.prefixes.store(None);
        }
    }

    fn listed(&self, key: &[u8]) -> Option<bool> {
        let list = self.prefixes.load();
        let (_, prefixes) = list.as_deref().filter(|(fetched_at, _)| fetched_at.elapsed() < MAX_AGE)?;
        Some(prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes())))
    }
}

async fn fetch(
    client: Arc<Client>,
    request: Request,
    timeout: Duration,
) -> Result<(Response, Option<NamespaceList>), ClientError> {
    let response = match client.send_within(request, timeout).await {
        Err(ClientError::ForeignResponse { status, .. }) if matches!(status.as_u16(), 403..=405) => {
            Response { status: StatusCode::NOT_FOUND, headers: hyper::HeaderMap::new(), body: bytes::Bytes::new() }
        }
        other => other?,
    };
    let list = response.parse().ok();
    Ok((response, list))
}
