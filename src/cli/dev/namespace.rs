//! Creates the strong namespace of a development cluster.

use super::directory::DevNode;
use super::readiness::authorized;
use crate::client::{Client, Method, Request, escaped};
use serde_json::Value;
use std::time::Duration;

/// The strong namespace of a cluster that was started without `--consistency`.
pub(crate) const DEFAULT_STRONG_PREFIX: &str = "strong/";

/// Attempts after a transient failure. Nodes that are ready may not be connected to all their peers yet.
const MAX_ATTEMPTS: usize = 50;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Makes `prefix` strong through `node`, and returns once it is usable. Keeps the settings of an existing namespace.
pub(super) async fn make_strong(node: &DevNode, prefix: &str) -> Result<(), String> {
    let client = Client::new([node.url()]).map_err(|error| error.to_string())?;
    let mut reason = String::new();
    for _ in 0..MAX_ATTEMPTS {
        let listed = client.send(authorized(Request::raw(Method::GET, "/admin/namespaces"), node)).await;
        let listed = listed.map_err(|error| error.to_string())?.json().unwrap_or_default();
        let mut namespaces = listed.get("namespaces").and_then(Value::as_array).into_iter().flatten();
        let existing = namespaces.find(|namespace| namespace.get("prefix").is_some_and(|found| found == prefix));
        let mut settings = existing.and_then(Value::as_object).cloned().unwrap_or_default();
        settings.remove("prefix");
        settings.insert("consistency".into(), "strong".into());
        let request = Request::raw(Method::PUT, format!("/admin/namespaces/{}", escaped(prefix.as_bytes())));
        let request = authorized(request.body(Value::Object(settings).to_string()), node);
        let response = client.send(request).await.map_err(|error| error.to_string())?;
        if response.status.is_success() {
            return Ok(());
        }
        let problem = response.json().unwrap_or_default();
        reason = problem.get("detail").and_then(Value::as_str).unwrap_or_default().to_owned();
        if response.status != 503 {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(format!("cannot make the prefix {prefix:?} strong: {reason}"))
}
