//! Creates the namespaces of a development cluster.

use super::directory::DevNode;
use super::readiness::authorized;
use anyhow::{Result, anyhow};
use dunlin_api::{Consistency, NamespaceRequest};
use dunlin_client::{Client, Method, Request, escaped};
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
    let client = Client::new([node.url()])?;
    let mut reason = String::new();
    for _ in 0..MAX_ATTEMPTS {
        let request = Request::raw(Method::PATCH, format!("/admin/namespaces/{}", escaped(prefix.as_bytes())));
        let request = authorized(request.json(settings), node);
        let response = client.send(request).await?;
        if response.status.is_success() {
            return Ok(());
        }
        reason = response.problem().unwrap_or_default().detail;
        if response.status != 503 {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(anyhow!("cannot create the namespace {prefix:?}: {reason}"))
}
