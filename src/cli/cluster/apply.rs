//! `dunlin cluster apply`: commits a layout change and optionally waits for it.

use super::admission::REVOKED_NODES;
use super::confirm::confirm;
use super::progress::Progress;
use super::sharding::ShardingFile;
use super::show_plan::plan_table;
use super::stage_shards::Members;
use crate::process::duration::duration;
use crate::process::exit::usage;
use crate::remote::admin::AdminArgs;
use anyhow::{Result, bail};
use dunlin_api::{Applied, ChangeRequest, ClusterStatus, LayoutReport, MemberState, RevokedNode, RevokedNodes, Staged};
use dunlin_client::{Method, StatusCode};
use dunlin_host::settings::duration_text;
use dunlin_model::ring::{Change, ChangePlan, Layout};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long `--wait` waits for a new node to appear if there is nothing else to apply. A node that was started a moment
/// ago is still joining, and a node that has just restarted is still learning the members.
const NEW_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the set of new nodes must stay the same before `--wait` adds them. Adding them together moves less data.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long `--wait` retries a node that is unreachable or not ready.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `--wait` waits for the revocation of removed nodes. A removed node may never learn of its own.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(3);

const FORCE_WARNING: &str = "\
A forced change continues without the nodes that it declares dead, even if they are a majority.
  - Acknowledged writes and deletes that only those nodes have are lost, also of strong keys, users and tokens.
  - A transaction can be left partially applied, and strong keys are unavailable until the change completes.
  - If those nodes still run, stop them: all writes that they accept are lost. They are refused if they return.";

/// Add the new nodes and apply the staged changes
///
/// All nodes that have joined and are running receive data, unless the change names nodes to add or remove. Gateways
/// (node.capacity = 0) and nodes that were removed earlier are added only by name.
///
/// A cluster with fewer nodes than its replication factor, which is 3 by default, gains a replica with each new node.
#[derive(clap::Args)]
pub(crate) struct Apply {
    /// Add exactly these nodes. With --wait, first wait for them to start
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    add: Vec<String>,
    /// Remove these nodes. Keep them running until the change has finished
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    remove: Vec<String>,
    /// Set the static shards to those in this TOML file: add the members at new addresses, and remove the nodes that it
    /// omits. With --wait, first wait for the new nodes to start
    #[arg(long, value_name = "FILE", conflicts_with_all = ["add", "remove"])]
    sharding: Option<PathBuf>,
    /// Keep the nodes that leave the layout as gateways, instead of revoking them
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(clap::Args)]
pub(crate) struct ChangeArgs {
    /// Show the progress until all data has moved. Interrupting the command does not stop the change; run `apply --wait`
    /// to continue waiting
    #[arg(long)]
    wait: bool,
    /// Proceed without the votes of the nodes that are declared dead, without a surviving replica of each partition,
    /// and without enough free space. This can lose acknowledged writes
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation of --force
    #[arg(long)]
    yes: bool,
    /// Stop waiting after this time, with exit status 1
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Apply {
    pub(super) fn run(self) -> Result<()> {
        let started = Instant::now();
        self.readmit_self_issued()?;
        if let Some(path) = &self.sharding {
            self.stage_shards(path, started)?;
        }
        if self.change.wait {
            return self.apply_and_wait(started);
        }
        if self.names_nodes() {
            self.stage_named(&self.change.admin.request(Method::GET, "/admin/layout", None)?)?;
            let report = self.change.report()?;
            // Applying an empty change would add the waiting nodes instead of the named ones.
            if !has_staged(&report) {
                return self.change.admin.show(
                    &Applied { layout_version: report.layout.version, blocked: report.blocked },
                    "nothing to apply\n",
                );
            }
        }
        self.change.confirm_plan()?;
        let response: Applied = self.change.admin.request(Method::POST, &self.path(), None)?;
        warn_if_blocked(&response);
        let version = response.layout_version;
        let text = format!("applied layout {version}; follow its progress with `dunlin cluster apply --wait`\n");
        self.change.admin.show(&response, &text)
    }

    fn names_nodes(&self) -> bool {
        !self.add.is_empty() || !self.remove.is_empty() || self.sharding.is_some()
    }

    fn stage_shards(&self, path: &Path, started: Instant) -> Result<()> {
        let file = ShardingFile::load(path).map_err(usage)?;
        let mut announced = String::new();
        let request = loop {
            match Members::fetch(&self.change.admin)?.request(&file) {
                Ok(request) => break request,
                Err(reason) if !self.change.wait => return Err(reason),
                Err(reason) if reason.to_string() == announced => self.change.pause(started)?,
                Err(reason) => {
                    eprintln!("waiting: {reason}");
                    announced = reason.to_string();
                }
            }
        };
        let _: Staged =
            self.change.admin.request(Method::POST, "/admin/layout/changes", Some(json!(request).to_string()))?;
        eprintln!("{}", file.fault_tolerance());
        Ok(())
    }

    fn apply_and_wait(&self, started: Instant) -> Result<()> {
        let mut report = self.wait_for_new_nodes(started)?;
        self.stage_named(&report)?;
        report = self.change.report()?;
        let before: Vec<String> = report.nodes.iter().map(|node| node.name.clone()).collect();
        let earlier = report.layout.clone();
        let adds_all = !self.names_nodes() && !has_staged(&report);
        let mut has_changed = report.live.len() > 1;
        let mut has_work = has_staged(&report) || (adds_all && !report.waiting.is_empty());
        loop {
            let version = if has_work { self.commit(started)? } else { report.layout.version };
            report = self.change.wait_for_version(version, started)?;
            has_changed |= has_work;
            // Nodes that were started together may have appeared only after the commit.
            has_work = adds_all && !report.waiting.is_empty();
            if !has_work {
                break;
            }
        }
        self.wait_for_revocations(before, &earlier, &report);
        if adds_all && !has_changed && !report.layout.groups.is_empty() {
            eprintln!("this cluster has static shards, so new nodes are added only by --sharding FILE");
        }
        let version = report.layout.version;
        let replicas = report.layout.copies();
        let mut nodes: Vec<&str> = report.layout.nodes.iter().map(|node| node.name.as_str()).collect();
        nodes.sort_unstable();
        let prefix = if has_changed { "" } else { "nothing to apply; " };
        let text = format!("{prefix}layout {version} is complete; nodes: {}; replicas: {replicas}\n", nodes.join(", "));
        self.change.admin.show(&json!({"layout_version": version, "nodes": nodes, "replicas": replicas}), &text)
    }

    /// Waits until the nodes of `--add` are running, or briefly for any new node if there is nothing else to do.
    fn wait_for_new_nodes(&self, started: Instant) -> Result<LayoutReport> {
        // The first request is not retried, so that a wrong URL or token is reported at once.
        let mut report: LayoutReport = self.change.admin.request(Method::GET, "/admin/layout", None)?;
        let is_idle = |report: &LayoutReport| {
            report.live.len() == 1
                && !has_staged(report)
                && report.waiting.is_empty()
                && report.layout.groups.is_empty()
        };
        while !self.names_nodes() && is_idle(&report) && started.elapsed() < NEW_NODE_TIMEOUT {
            sleep(POLL_INTERVAL);
            report = self.change.report()?;
        }
        let mut earlier = Vec::new();
        while self.add.is_empty() && report.waiting != earlier && started.elapsed() < NEW_NODE_TIMEOUT {
            sleep(SETTLE_TIME);
            earlier = std::mem::replace(&mut report, self.change.report()?).waiting;
        }
        for name in &self.add {
            let mut is_announced = false;
            while !self.is_alive(name)? {
                if !std::mem::replace(&mut is_announced, true) {
                    eprintln!("waiting for {name} to start");
                }
                self.change.pause(started)?;
            }
        }
        Ok(report)
    }

    fn path(&self) -> String {
        let keep = match (self.keep, self.change.force) {
            (false, _) => "",
            (true, false) => "?keep=true",
            (true, true) => "&keep=true",
        };
        self.change.path("apply") + keep
    }

    /// Waits briefly until those of `nodes` that have left the layout are revoked.
    fn wait_for_revocations(&self, mut nodes: Vec<String>, earlier: &Layout, report: &LayoutReport) {
        nodes.retain(|name| !self.keep && report.layout.node_named(name).is_none());
        let started = Instant::now();
        while !nodes.is_empty()
            && started.elapsed() < REVOCATION_TIMEOUT
            && let Ok(revoked) = self.revoked()
        {
            for RevokedNode { id, name, authority_rotated, .. } in revoked.nodes {
                // A node that has never connected is listed under its id.
                let name = id.parse().ok().and_then(|id| earlier.node(id)).map_or(name, |node| node.name.clone());
                let Some(position) = nodes.iter().position(|awaited| *awaited == name) else { continue };
                nodes.remove(position);
                match authority_rotated {
                    Some(true) => eprintln!(
                        "{name} had a CA key, so the CA was rotated. For `dunlin certs`, use ca.pem and ca-key.pem \
                         from the data directory of an issuer"
                    ),
                    Some(false) => {
                        eprintln!("{name} had the CA key, which stays valid because nodes set tls.self_issued")
                    }
                    None => {}
                }
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn revoked(&self) -> Result<RevokedNodes> {
        self.change.admin.request(Method::GET, REVOKED_NODES, None)
    }

    /// Readmits the nodes in `--add` whose ids follow from their names, because they cannot join under new ids.
    fn readmit_self_issued(&self) -> Result<()> {
        if self.add.is_empty() {
            return Ok(());
        }
        for node in self.revoked()?.nodes.iter().filter(|node| node.self_issued && self.add.contains(&node.name)) {
            self.change.admin.request::<()>(Method::DELETE, &format!("{REVOKED_NODES}/{}", node.id), None)?;
        }
        Ok(())
    }

    fn is_alive(&self, name: &str) -> Result<bool> {
        let status: ClusterStatus = self.change.admin.request(Method::GET, "/cluster", None)?;
        Ok(status.members.iter().any(|member| member.name == name && member.state == MemberState::Alive))
    }

    /// Stages `--add` and `--remove`. Changes that are already staged or applied are skipped, so that the command can
    /// be repeated.
    fn stage_named(&self, report: &LayoutReport) -> Result<()> {
        let staged = || report.staged.iter().flat_map(|staged| &staged.changes);
        let mut changes = Vec::new();
        for name in &self.add {
            let is_staged = staged().any(|change| matches!(change, Change::Join { node } if node.name == *name));
            if !is_staged && report.layout.node_named(name).is_none() {
                changes.push(ChangeRequest::Join { node: name.clone(), zone: None, capacity: None });
            }
        }
        for name in &self.remove {
            let id = report.layout.node_named(name).map(|node| node.id);
            let is_staged = staged().any(|change| matches!(change, Change::Leave { node, .. } if Some(*node) == id));
            // An unknown name is sent on, so that the node reports it.
            let has_left =
                id.is_none() && (self.is_alive(name)? || self.revoked()?.nodes.iter().any(|node| node.name == *name));
            if !is_staged && !has_left {
                changes.push(ChangeRequest::Leave { node: name.clone(), dead: false });
            }
        }
        for change in changes {
            let body = json!(change).to_string();
            let _: Staged = self.change.admin.request(Method::POST, "/admin/layout/changes", Some(body))?;
        }
        Ok(())
    }

    /// Applies the change, after any earlier change that prevents it has finished. Returns the new layout version.
    fn commit(&self, started: Instant) -> Result<u64> {
        self.change.confirm_plan()?;
        let path = &self.path();
        let mut first_attempt = Instant::now();
        let mut announced = String::new();
        loop {
            let response = self.change.admin.send(Method::POST, path, None)?;
            let may_retry =
                response.status == StatusCode::SERVICE_UNAVAILABLE && first_attempt.elapsed() <= RETRY_TIMEOUT;
            match self.change.admin.parse::<Applied>(path, &response) {
                Err(reason) if may_retry && reason.to_string() == announced => {}
                Err(reason) if may_retry => {
                    eprintln!("waiting: {reason}");
                    announced = reason.to_string();
                }
                result => return Ok(result.inspect(warn_if_blocked)?.layout_version),
            }
            let report = self.change.report()?;
            // The staged change may be the one that unblocks the change in progress.
            if report.live.len() > 1 && report.nodes.iter().all(|node| node.up) {
                self.change.wait_for_version(report.layout.version, started)?;
                first_attempt = Instant::now();
            }
            self.change.pause(started)?;
        }
    }
}

pub(super) fn revert(change: &ChangeArgs) -> Result<()> {
    if change.force {
        change.confirm_force()?;
    }
    let response: Applied = change.admin.request(Method::POST, &change.path("revert"), None)?;
    warn_if_blocked(&response);
    let version = response.layout_version;
    if change.wait {
        change.wait_for_version(version, Instant::now())?;
    }
    let state = if change.wait { "it is complete" } else { "follow its progress with `dunlin cluster apply --wait`" };
    change.admin.show(&response, &format!("layout {version} reverts the change; {state}\n"))
}

impl ChangeArgs {
    fn path(&self, action: &str) -> String {
        format!("/admin/layout/{action}{}", if self.force { "?force=true" } else { "" })
    }

    fn confirm_force(&self) -> Result<()> {
        eprintln!("{FORCE_WARNING}\n");
        if self.yes { Ok(()) } else { confirm("force") }
    }

    /// Shows what a forced change may lose, and asks for confirmation.
    fn confirm_plan(&self) -> Result<()> {
        if !self.force {
            return Ok(());
        }
        let plan: ChangePlan = self.admin.request(Method::GET, &self.path("plan"), None)?;
        eprintln!("{}", plan_table(&plan));
        if plan.nodes.iter().any(|node| node.dead) { self.confirm_force() } else { Ok(()) }
    }

    /// Shows the progress until no layout before `version` is live.
    fn wait_for_version(&self, version: u64, started: Instant) -> Result<LayoutReport> {
        let mut progress: Option<Progress> = None;
        loop {
            let report = self.report()?;
            if report.live.iter().all(|live| *live >= version) {
                if let Some(progress) = progress {
                    progress.finish();
                }
                return Ok(report);
            }
            progress.get_or_insert_with(|| Progress::new(version)).update(&report, &self.admin);
            self.pause(started)?;
        }
    }

    /// Fetches the layout report, retrying while the node restarts.
    fn report(&self) -> Result<LayoutReport> {
        let path = "/admin/layout";
        let first_attempt = Instant::now();
        loop {
            let response = self.admin.send(Method::GET, path, None);
            let is_final = response.as_ref().is_ok_and(|response| response.status != StatusCode::SERVICE_UNAVAILABLE);
            if is_final || first_attempt.elapsed() > RETRY_TIMEOUT {
                return self.admin.parse(path, &response?);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Sleeps until the next poll, or fails if `--timeout` has passed.
    fn pause(&self, started: Instant) -> Result<()> {
        if let Some(timeout) = self.timeout.filter(|timeout| started.elapsed() > *timeout) {
            bail!(
                "not finished after {}; a change that was applied continues, see `dunlin cluster layout`",
                duration_text(timeout)
            );
        }
        sleep(POLL_INTERVAL);
        Ok(())
    }
}

fn warn_if_blocked(applied: &Applied) {
    if let Some(blocked) = &applied.blocked {
        eprintln!("WARNING: layout {} is applied, but its completion is {blocked}", applied.layout_version);
    }
}

fn has_staged(report: &LayoutReport) -> bool {
    report.staged.as_ref().is_some_and(|staged| !staged.changes.is_empty())
}
