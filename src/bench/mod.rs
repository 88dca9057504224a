//! `dunlin bench`: a load of known shape, and an honest account of what came of it.
//!
//! Owns: workloads, pacing, measuring, reports. Must not know: anything of a node but its HTTP; that includes
//! nodes it starts itself. Invariant: a latency counts from when the request was *due*, so that a slow answer
//! hides no other; failed requests have no latency and are never left out of the count.
//!
//! ```text
//! options -> Plan -> Run: stage after stage { Supply says when -> Connection sends -> Tally } -> Report
//! ```

mod book;
mod compare;
mod connection;
mod fine_timer;
mod html;
mod keys;
mod operation;
mod options;
mod plan;
mod progress;
mod report;
mod run;
mod supply;
mod tally;
mod target;
mod usage;
mod value;
mod verify;

use super::block_on::{block_on, cannot_start};
use super::dev::LocalCluster;
use super::exit::Failure;
use super::shutdown::Signals;
use super::stdout::print;
use crate::client::Client;
use crate::runtime::process::open_files::OpenFiles;
pub(super) use options::Bench;
use options::Output;
use plan::Plan;
use report::{FORMAT, LoadReport, Machine, Report};
use run::Run;
use target::Target;
use tokio::task::LocalSet;

/// What follows them is not for a report.
const SECRET_FLAGS: [&str; 2] = ["--token", "--user"];

impl Bench {
    pub(super) fn run(self) -> Result<(), Failure> {
        OpenFiles::raise();
        let plan = self.plan().map_err(Failure::usage)?;
        let earlier = self.output.compare.as_deref().map(compare::read).transpose().map_err(Failure::usage)?;
        let report = block_on(self.measure(&plan)).map_err(|error| cannot_start(&error))?.map_err(Failure::new)?;
        print(&report.text())?;
        if let Some(earlier) = earlier {
            print(&compare::text(&report, &earlier))?;
        }
        self.output.write(&report).map_err(Failure::new)?;
        match &report.verification {
            Some(verification) if verification.wrong > 0 => {
                Err(Failure::new(format!("{} keys do not hold what was acknowledged", verification.wrong)))
            }
            _ => Ok(()),
        }
    }

    async fn measure(&self, plan: &Plan) -> Result<Report, String> {
        let Some(nodes) = self.local else { return self.measure_at(&self.url, plan).await };
        let cluster = LocalCluster::start(nodes as usize).await?;
        let mut signals = Signals::new().map_err(|error| format!("cannot take signals: {error}"))?;
        let urls = cluster.urls();
        let report = tokio::select! {
            report = self.measure_at(&urls, plan) => report,
            () = signals.next() => Err("interrupted".into()),
        };
        cluster.stop().await;
        report
    }

    async fn load(&self, urls: &[String], client: Client, target: Target, plan: &Plan) -> Result<Report, String> {
        let living_nodes = target.living_addresses.as_ref().map(Vec::len);
        let mut run = Run::new(plan.load.clone(), target, self.verify());
        let watched_nodes = run.servers();
        let stages = run.stages(plan).await?;
        let verification = match run.into_history() {
            Some(history) => Some(verify::verify(client, history).await?),
            None => None,
        };
        let load = &plan.load;
        Ok(Report {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").into(),
            command: command(std::env::args()),
            machine: Machine::current(),
            load: LoadReport {
                nodes: urls.to_vec(),
                living_nodes,
                watched_nodes,
                connections: load.connections,
                keys: load.keys,
                value_size: load.sizes.text(),
                knobs: load.query.clone(),
                route: format!("{:?}", self.route).to_lowercase(),
                seed: load.seed,
            },
            stages,
            verification,
        })
    }

    async fn measure_at(&self, urls: &[String], plan: &Plan) -> Result<Report, String> {
        let client = self.login.client(urls).map_err(|error| error.to_string())?;
        let target = Target::find(urls, self.route, &client).await?;
        let local = LocalSet::new();
        local.run_until(self.load(urls, client, target, plan)).await
    }
}

impl Output {
    fn write(&self, report: &Report) -> Result<(), String> {
        let told = |path: &std::path::Path, error: std::io::Error| format!("{}: {error}", path.display());
        if let Some(path) = &self.json {
            let json = serde_json::to_vec_pretty(report).map_err(|error| error.to_string())?;
            std::fs::write(path, json).map_err(|error| told(path, error))?;
        }
        match &self.html {
            Some(path) => std::fs::write(path, html::page(report)).map_err(|error| told(path, error)),
            None => Ok(()),
        }
    }
}

/// The command that is running, but for what only its user may know.
fn command(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut told: Vec<String> = Vec::new();
    for argument in arguments {
        let follows_secret = told.last().is_some_and(|before| SECRET_FLAGS.contains(&before.as_str()));
        let flag = argument.split_once('=').map(|(flag, _)| flag).filter(|flag| SECRET_FLAGS.contains(flag));
        told.push(match flag {
            Some(flag) => format!("{flag}=..."),
            None if follows_secret => "...".into(),
            None => argument,
        });
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_shows_no_secret() {
        let line = "dunlin bench --token dunlin_1_x --user=a:hunter2 --keys 5".split(' ').map(str::to_owned);
        assert_eq!(command(line).join(" "), "dunlin bench --token ... --user=... --keys 5");
    }
}
