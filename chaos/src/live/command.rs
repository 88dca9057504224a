//! The `chaos live` command: starts a run, handles signals and writes the report.

use super::cluster::run_error::RunError;
use super::config::options::Options;
use super::harness::external::{self, interrupted};
use super::report::html;
use super::report::summary::Report;
use super::scenario;
use dunlin_host::process::open_files::OpenFiles;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

/// Exit status after Ctrl-C, following the shell convention of 128 + SIGINT.
const INTERRUPTED: u8 = 130;

/// Inject faults into a cluster of real processes and check its guarantees
///
/// Prints a JSON report on standard output and progress on standard error. The exit status is 0 if all guarantees held,
/// 1 if one was violated or the run failed, and 77 if the run had too few operations or the machine lacks a
/// prerequisite. After a failure, the directory with the nodes' logs and data and the request history is kept.
///
/// With --url, the load and the checks run against an existing cluster, and you inject the faults yourself. Ctrl-C then
/// ends the load and starts the checks.
#[derive(Debug, Clone, clap::Args)]
pub struct Live {
    #[command(flatten)]
    options: Options,
}

impl Live {
    /// Runs the scenario or the check of an external cluster, writes the report and returns the exit status.
    pub fn run(mut self) -> ExitCode {
        // The overload and idle-connections scenarios open thousands of connections.
        OpenFiles::raise();
        // Fix the seed now so that the replay command includes it.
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
        // Dropping the run's future has already killed the nodes and removed their directory.
        match ended {
            None => ExitCode::from(INTERRUPTED),
            Some(Err(error)) => error.report(),
            Some(Ok(report)) => self.write_report(&report),
        }
    }

    async fn execute(&self) -> Result<Report, RunError> {
        match self.options.scenario {
            Some(scenario) => scenario::run(scenario, &self.options).await,
            None => Ok(external::run(&self.options).await?),
        }
    }

    /// Completes when the user cancels the run with a signal.
    async fn cancelled(&self) {
        if self.options.scenario.is_none() {
            // With `--url`, the first signal only ends the load.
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
        if report.passed() && report.inconclusive {
            return RunError::Skipped(
                "too few operations to be meaningful; raise --records, --duration, --register-clients or --points"
                    .into(),
            )
            .report();
        }
        if report.passed() {
            return ExitCode::SUCCESS;
        }
        for violation in &report.violations {
            eprintln!("chaos: violation: {violation}");
        }
        eprintln!("chaos: seed {}; to reproduce: {}", report.seed, report.replay);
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
