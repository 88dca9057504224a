//! Waits until every node is ready and reports all nodes as alive.

use super::directory::DevNode;
use anyhow::{Result, anyhow, bail};
use dunlin_api::{ClusterStatus, MemberState};
use dunlin_client::{Client, ClientError, Method, Request, Response, StatusCode};
use hyper::header::AUTHORIZATION;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Delay between two readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for one readiness request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between messages about nodes that are not ready yet.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Creates a client whose node indexes match `nodes`.
pub(super) fn client(nodes: &[DevNode]) -> Result<Client> {
    let client = Client::new(nodes.iter().map(DevNode::url))?;
    Ok(client.with_timeout(RESPONSE_TIMEOUT))
}

/// Waits until all nodes are ready, periodically printing the reasons why some are not.
pub(super) async fn wait(client: &Client, nodes: &[DevNode]) {
    let mut report_at = Instant::now() + REPORT_INTERVAL;
    loop {
        let mut missing = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            if let Err(reason) = is_ready(client, index, node).await {
                missing.push(format!("{}: {reason}", node.name));
            }
        }
        if missing.is_empty() {
            return;
        }
        if Instant::now() >= report_at {
            eprintln!("dunlin dev: not ready yet: {}", missing.join("; "));
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn is_ready(client: &Client, index: usize, node: &DevNode) -> Result<()> {
    let ready = get(client, index, node, "/readyz").await?;
    if ready.status != StatusCode::OK {
        bail!("{} {}", ready.status.as_u16(), String::from_utf8_lossy(&ready.body).trim());
    }
    let response = get(client, index, node, "/cluster").await?;
    let view: ClusterStatus = response.parse().map_err(|error| anyhow!("/cluster: {error}"))?;
    let alive = view.members.iter().filter(|member| member.state == MemberState::Alive).count();
    let nodes = client.nodes();
    if alive == nodes { Ok(()) } else { Err(anyhow!("only {alive} of {nodes} members are alive")) }
}

/// Adds the admin token of `node`. A reopened cluster may have users, and then requires authentication.
pub(super) fn authorized(request: Request, node: &DevNode) -> Request {
    let token = std::fs::read_to_string(node.admin_token_file()).unwrap_or_default();
    request.header(AUTHORIZATION, &format!("Bearer {}", token.trim()))
}

async fn get(client: &Client, index: usize, node: &DevNode, path: &str) -> Result<Response> {
    let request = authorized(Request::raw(Method::GET, path).at(index), node);
    // Use only the reason, because the full message warns about writes and this is a read.
    client.send(request).await.map_err(|error| match error {
        ClientError::Unreachable { reason, .. } | ClientError::Broken { reason, .. } => anyhow!(reason),
        other => other.into(),
    })
}
