//! Creates the namespaces of a development cluster.

use super::directory::DevNode;
use super::readiness::authorized;
use crate::namespace_file::{Difference, NamespaceFile, Unlisted};
use anyhow::{Result, anyhow, bail};
use dunlin_api::{Consistency, NamespaceRequest};
use dunlin_client::{Client, Method, Request, Response, escaped};
use std::time::Duration;

/// The strong namespace of a cluster that was started without `--consistency`.
pub(super) const DEFAULT_STRONG_PREFIX: &str = "strong/";

/// Attempts after a transient failure. Nodes that are ready may not be connected to all their peers yet.
const MAX_ATTEMPTS: usize = 50;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Makes a prefix strong, like [`create`].
pub(super) async fn create_strong(node: &DevNode, prefix: &str) -> Result<()> {
    create(node, prefix, &NamespaceRequest { consistency: Some(Consistency::Strong), ..Default::default() }).await
}

/// Gives a namespace the `settings` through `node`, and returns once it is usable. Keeps its other settings.
pub(super) async fn create(node: &DevNode, prefix: &str, settings: &NamespaceRequest) -> Result<()> {
    let request = Request::raw(Method::PATCH, format!("/admin/namespaces/{}", escaped(prefix.as_bytes())));
    let created = send(node, request.json(settings)).await;
    created.map(drop).map_err(|reason| anyhow!("cannot create the namespace {prefix:?}: {reason}"))
}

/// Like `dunlin namespace apply` without `--prune`.
pub(super) async fn apply(node: &DevNode, file: &NamespaceFile) -> Result<()> {
    let listing = send(node, Request::raw(Method::GET, "/admin/namespaces")).await?.parse()?;
    let changes = Difference::new(file, listing, Unlisted::Keep)?.request();
    let applied = send(node, Request::raw(Method::PATCH, "/admin/namespaces").json(&changes)).await;
    applied.map(drop).map_err(|reason| anyhow!("cannot apply the namespace file: {reason}"))
}

/// Returns the first successful response.
async fn send(node: &DevNode, request: Request) -> Result<Response> {
    let client = Client::new([node.url()])?;
    let mut reason = String::new();
    for _ in 0..MAX_ATTEMPTS {
        let response = client.send(authorized(request.clone(), node)).await?;
        if response.status.is_success() {
            return Ok(response);
        }
        reason = response.problem().unwrap_or_default().detail;
        if response.status != 503 {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    bail!(reason)
}
