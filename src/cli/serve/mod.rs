//! `dunlin serve`: loads the settings, joins the cluster if necessary, and runs one node.

mod logging;
mod overrides;
mod pid_file;

use crate::cli::process::block_on::{block_on, cannot_start};
use crate::cli::process::exit::Failure;
use crate::cli::process::shutdown::{Parent, Signals, requested};
#[cfg(feature = "otlp")]
use crate::runtime::http::Traces;
use crate::runtime::join::{Candidate, Prepared, Ticket, load_joined_settings, prepare};
use crate::runtime::process::wall_clock::WallClock;
use crate::runtime::server;
use crate::runtime::settings::{Settings, SettingsError, Sources};
use crate::runtime::storage::disk::RealDisk;
use overrides::Overrides;
use pid_file::PidFile;
use std::path::{Path, PathBuf};

/// Run a node
///
/// Every setting in the configuration file is also available as a flag (--section-key) and as an environment variable
/// (DUNLIN_SECTION_KEY). Flags override variables, and variables override the file. A node that joined with a ticket
/// needs no file, because its settings are saved in its data directory.
///
/// Exit status: 0 clean shutdown, 2 invalid arguments or settings, 10 the store could not make a write durable, 11
/// another process has this node's identity, 1 any other failure.
#[derive(clap::Args)]
pub(super) struct Serve {
    /// Configuration file; `dunlin cluster init` generates one per node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Join a cluster with a ticket from `dunlin cluster invite`. Requires an empty data directory; ignored once the
    /// node has joined
    #[arg(long, value_name = "TICKET", env = "DUNLIN_JOIN", hide_env_values = true)]
    join: Option<String>,
    /// Exit when standard input is closed
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    #[command(flatten)]
    overrides: Overrides,
}

impl Serve {
    /// Runs the node with `clock` as its wall clock.
    pub(super) fn run(self, clock: WallClock) -> Result<(), Failure> {
        if cfg!(feature = "mutants") {
            return Err(Failure::usage(
                "this binary was built with the `mutants` feature, which injects bugs; it cannot run a node",
            ));
        }
        let mut sources = match &self.config {
            Some(file) => {
                Sources::of_process(file, self.overrides.0).map_err(|error| Failure::usage(error.to_string()))?
            }
            None => Sources::without_file(self.overrides.0),
        };
        let directory = sources.read().map_err(|error| invalid_settings(&error))?.node.data_dir;
        let prepared = self.join.map(|ticket| prepared(&directory, &ticket)).transpose()?;
        let candidate = match prepared {
            Some(Prepared::Candidate(candidate)) => Some(candidate),
            Some(Prepared::Member) | None => None,
        };
        sources.fallback_file = match &candidate {
            Some(candidate) => Some(candidate.settings()),
            None => load_joined_settings(&directory).map_err(|error| Failure::new(error.to_string()))?,
        };
        let settings = sources.load().map_err(|error| invalid_settings(&error))?;
        logging::start(&settings.log);
        for name in sources.unknown_variables() {
            tracing::warn!(
                "ignoring environment variable {name}: it matches no setting (see docs/reference/configuration.md)"
            );
        }
        #[cfg(feature = "otlp")]
        let traces =
            Traces::start().map_err(|error| Failure::usage(format!("cannot start the trace exporter: {error}")))?;
        let parent = if self.exit_with_parent { Parent::ExitWith } else { Parent::Ignore };
        let joining = candidate.map(|candidate| Joining { candidate, sources, directory });
        let served = serve(settings, clock, joining, parent);
        #[cfg(feature = "otlp")]
        traces.into_iter().for_each(Traces::shutdown);
        served
    }
}

/// A node that must join the cluster before it can serve.
struct Joining {
    candidate: Box<Candidate>,
    sources: Sources,
    directory: PathBuf,
}

impl Joining {
    /// Joins the cluster and returns the settings, reloaded to include those saved by the join.
    async fn join(mut self, settings: &Settings) -> Result<Settings, Failure> {
        self.candidate.join(settings).await?;
        self.sources.fallback_file =
            load_joined_settings(&self.directory).map_err(|error| Failure::new(error.to_string()))?;
        self.sources.load().map_err(|error| invalid_settings(&error))
    }
}

fn prepared(directory: &Path, ticket: &str) -> Result<Prepared, Failure> {
    let ticket = Ticket::parse(ticket).map_err(|error| Failure::usage(format!("--join: {error}")))?;
    Ok(prepare(directory, &ticket)?)
}

fn invalid_settings(error: &SettingsError) -> Failure {
    Failure::usage(format!("invalid settings:\n{error}"))
}

fn serve(mut settings: Settings, clock: WallClock, joining: Option<Joining>, parent: Parent) -> Result<(), Failure> {
    // If a node already runs in this data directory, leave its PID file alone. This process will fail on the lock.
    let pid_file = settings.node.pid_file.clone().filter(|_| !RealDisk::is_locked(&settings.node.data_dir));
    let _pid_file = pid_file.as_deref().map(PidFile::write).transpose().map_err(|error| {
        Failure::usage(format!("node.pid_file: cannot write {}: {error}", pid_file.unwrap_or_default().display()))
    })?;
    block_on(async {
        let signals =
            Signals::new().map_err(|error| Failure::new(format!("cannot install signal handlers: {error}")))?;
        let shutdown = requested(signals, parent);
        tokio::pin!(shutdown);
        if let Some(joining) = joining {
            settings = tokio::select! {
                joined = joining.join(&settings) => joined?,
                () = &mut shutdown => return Ok(()),
            };
        }
        Ok(server::run(settings, clock, shutdown).await?)
    })
    .map_err(|error| cannot_start(&error))?
}
