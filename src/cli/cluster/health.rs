//! The verdict of `dunlin cluster status --check`.

use crate::remote::admin::AdminArgs;
use anyhow::{Result, ensure};
use dunlin_api::{ClusterStatus, MemberState, NodeReports, Ring};
use dunlin_client::Method;
use std::collections::BTreeSet;

/// Fails unless each node that stores partitions can serve them. Without `reports`, only the membership is known.
pub(super) fn check(admin: &AdminArgs, reports: Option<&NodeReports>) -> Result<()> {
    let status: ClusterStatus = admin.request(Method::GET, "/cluster", None)?;
    let ring: Ring = admin.request(Method::GET, "/cluster/ring", None)?;
    let mut names = BTreeSet::from_iter(ring.partitions.iter().flat_map(|partition| &partition.primaries));
    names.insert(&status.node.name);
    let mut problems = Vec::new();
    for name in names {
        if let Some(problem) = problem_of(name, &status, reports) {
            problems.push(format!("{name} {problem}"));
        }
    }
    if !status.unfinished_restores.is_empty() {
        problems.push("a restore is unfinished".into());
    }
    ensure!(problems.is_empty(), "the cluster is not healthy: {}", problems.join("; "));
    Ok(())
}

fn problem_of(name: &str, status: &ClusterStatus, reports: Option<&NodeReports>) -> Option<&'static str> {
    if !status.members.iter().any(|member| member.name == name && member.state == MemberState::Alive) {
        return Some("is not alive");
    }
    if name == status.node.name && !status.ready {
        return Some("is not ready");
    }
    match reports?.nodes.iter().find(|report| report.name == name) {
        None => Some("does not respond"),
        Some(report) if !report.ready => Some("is not ready"),
        Some(report) if report.full => Some("is full"),
        Some(report) if !report.unavailable.is_empty() => Some("reports unavailable partitions"),
        Some(_) => None,
    }
}
