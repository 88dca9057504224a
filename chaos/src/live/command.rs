//! The `chaos live` command: starts a run, handles signals and writes the report.

use super::cluster::run_error::RunError;
use super::config::options::Options;
use super::harness::external::{self, interrupted};
use super::report::html;
use super::report::summary::Report;
use super::scenario;
use dunlin::runtime::process::open_files::OpenFiles;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

/// Exit status after Ctrl-C: the shells' number for "interrupted".
const INTERRUPTED: u8 = 130;

/// Break a cluster of real processes and look whether it keeps its promises
///
/// Prints a report as JSON on standard output, all else on standard error. Exit status 0: every promise held; 77: too little
/// was done to say so, or this machine cannot do it. After a failure the directory with the nodes' logs, their data and the
/// history of requests is kept.
///
/// With --url nothing is started and nothing broken: a cluster that exists gets the load and the checks, and whoever
/// operates it breaks what he likes while the load lasts. Ctrl-C ends the load, and the checks follow.
#[derive(Debug, Clone, clap::Args)]
pub struct Live {
    #[command(flatten)]
    options: Options,
}

impl Live {
    /// Runs the scenario.
    pub fn run(mut self) -> ExitCode {
        // Thousands of clients and connections to nodes, in the scenario that overloads them.
        OpenFiles::raise();
        // Chosen here, so that the replay command can name it.
        self.options.seed.get_or_insert_with(seed_from_clock);
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return failed(&format!("cannot start the runtime: {error}")),
        };
        let ended = runtime.block_on(async {
            tokio::select! {
                result = self.execute() => Some(result),
                () = self.cancelled() => None,
            }
        });
        // Dropping the run's future has ended the nodes and removed their directory.
        match ended {
            None => ExitCode::from(INTERRUPTED),
            Some(Err(no_run)) => no_run.report(),
            Some(Ok(report)) => self.write_report(&report),
        }
    }

    async fn execute(&self) -> Result<Report, RunError> {
        match self.options.scenario {
            Some(scenario) => scenario::run(scenario, &self.options).await,
            None => Ok(external::run(&self.options).await?),
        }
    }

    /// Returns when nobody wants to hear of this run any more.
    async fn cancelled(&self) {
        if self.options.scenario.is_none() {
            // The first time only the load ends.
            interrupted().await;
        }
        interrupted().await;
    }

    fn write_report(&self, report: &Report) -> ExitCode {
        let text = match serde_json::to_string_pretty(report) {
            Ok(text) => text,
            Err(error) => return failed(&format!("cannot write the report: {error}")),
        };
        match &self.options.report {
            None => println!("{text}"),
            Some(path) => {
                if let Err(error) = std::fs::write(path, text + "\n") {
                    return failed(&format!("{}: {error}", path.display()));
                }
            }
        }
        if let Some(path) = &self.options.html
            && let Err(error) = std::fs::write(path, html::page(report))
        {
            return failed(&format!("{}: {error}", path.display()));
        }
        eprintln!("chaos: {}", report.summary());
        if report.passed() && report.void {
            return RunError::Skipped(
                "too few operations of a kind: this run proves nothing; more records, time or register clients".into(),
            )
            .report();
        }
        if report.passed() {
            return ExitCode::SUCCESS;
        }
        for violation in &report.violations {
            eprintln!("chaos: broken: {violation}");
        }
        eprintln!("chaos: seed {}; again: {}", report.seed, report.replay);
        ExitCode::FAILURE
    }
}

fn failed(error: &str) -> ExitCode {
    eprintln!("chaos: {error}");
    ExitCode::FAILURE
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_micros() as u64)
}
