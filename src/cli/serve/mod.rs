//! `dunlin serve`: loads the settings, creates or joins a cluster if necessary, and runs one node.

mod addresses;
mod log_writer;
mod logging;
pub(crate) mod migrate;
mod overrides;
mod pid_file;
mod setup;

use crate::process::block_on::block_on;
use crate::process::exit::usage;
use crate::process::optimization;
use crate::process::shutdown::{Parent, Signals, ignore_hangups, requests};
use anyhow::{Result, anyhow};
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::process::allocator::purge_without_delay;
use dunlin_host::process::wall_clock::WallClock;
use dunlin_host::settings::{Settings, Sources};
#[cfg(feature = "otlp")]
use dunlin_http::Traces;
use dunlin_runtime::storage::backend::prepare_to_start;
use overrides::Overrides;
use pid_file::PidFile;
use setup::Setup;
use std::path::{Path, PathBuf};

/// Run a node
///
/// Without arguments, the node keeps its data in ./dunlin-data and serves http://127.0.0.1:8101. If that directory is
/// empty, it asks whether to create a one-node cluster. Without a terminal it exits instead, so run it once with --init.
/// To add nodes, see `dunlin cluster invite --help`.
///
/// Every setting in the configuration file is also available as a flag (--section-key) and as an environment variable
/// (DUNLIN_SECTION_KEY). Flags override variables, and variables override the file. A node that created or joined
/// its cluster needs no file, because its name and addresses are saved in its data directory.
///
/// After SIGTERM or Ctrl-C, the node reports that it is not ready and serves for --limits-drain-period before it stops.
/// A second signal skips that period.
///
/// Exit status: 0 clean shutdown, 2 invalid arguments or settings, 10 the store could not make a write durable, 11
/// another process has this node's identity, 1 any other failure.
#[derive(clap::Args)]
pub(super) struct Serve {
    /// Configuration file; `dunlin cluster init` generates one per node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Join a cluster with a ticket from `dunlin cluster invite`. Chooses a name, a data directory and free ports
    /// unless they are set. Repeat the same command to restart the node, even after the ticket has expired
    #[arg(long, value_name = "TICKET", env = "DUNLIN_JOIN", hide_env_values = true)]
    join: Option<String>,
    /// Only create a one-node cluster in the empty data directory, and exit. A script or a service needs this once
    #[arg(long, conflicts_with = "join")]
    init: bool,
    /// Keep keys and values in memory only, like --storage-durability memory. All nodes of a cluster must use the same
    /// mode. A node that creates a cluster remembers it, and passes it on to the nodes that join
    #[arg(long, conflicts_with = "storage-durability")]
    memory: bool,
    /// Exit when standard input is closed
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    #[command(flatten)]
    overrides: Overrides,
}

impl Serve {
    /// Runs the node with `clock` as its wall clock.
    pub(super) fn run(mut self, clock: WallClock) -> Result<()> {
        purge_without_delay();
        if self.memory {
            self.overrides.0.push(("storage-durability".into(), "memory".into()));
        }
        let sources = sources(self.config.as_deref(), self.overrides)?;
        migrate::check_node(&sources, self.join.as_deref())?;
        let mut setup = Setup::new(sources.clone(), self.join.as_deref())?;
        let settings = setup.settings()?;
        if self.init {
            // Testing the HTTP address needs a runtime.
            return block_on(async { setup.init() })?;
        }
        setup.confirm_creation(&settings)?;
        logging::start(&settings.log).map_err(|error| anyhow!("cannot start the log output: {error}"))?;
        // `dev` and `bench` warn once for all the nodes that they start.
        if !self.exit_with_parent
            && let Some(warning) = optimization::warning()
        {
            tracing::warn!("{warning}");
        }
        for name in sources.unknown_variables() {
            tracing::warn!(
                "ignoring environment variable {name}: it matches no setting (see docs/reference/configuration.md)"
            );
        }
        #[cfg(not(feature = "otlp"))]
        for (name, _) in &sources.variables {
            if matches!(name.as_str(), "OTEL_EXPORTER_OTLP_ENDPOINT" | "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") {
                tracing::warn!(
                    "ignoring environment variable {name}: exporting traces needs a build with --features otlp"
                );
            }
        }
        #[cfg(feature = "otlp")]
        let traces = Traces::start().map_err(|error| usage(format!("cannot start the trace exporter: {error}")))?;
        let parent = if self.exit_with_parent { Parent::ExitWith } else { Parent::Ignore };
        let served = serve(&settings, clock, &mut setup, parent);
        #[cfg(feature = "otlp")]
        if let Some(traces) = traces {
            traces.shutdown();
        }
        served
    }
}

fn sources(config: Option<&Path>, Overrides(flags): Overrides) -> Result<Sources> {
    match config {
        Some(file) => Sources::of_process(file, flags).map_err(usage),
        None => Ok(Sources::without_file(flags)),
    }
}

fn serve(settings: &Settings, clock: WallClock, setup: &mut Setup, parent: Parent) -> Result<()> {
    prepare_to_start(settings)?;
    // If a node already runs in this data directory, leave its PID file alone. This process will fail on the lock.
    let pid_file = match &settings.node.pid_file {
        Some(path) if !RealDisk::is_locked(&settings.node.data_dir) => Some(path.clone()),
        _ => None,
    };
    let _pid_file = pid_file.as_deref().map(PidFile::write).transpose().map_err(|error| {
        usage(format!("node.pid_file: cannot write {}: {error}", pid_file.unwrap_or_default().display()))
    })?;
    block_on(async {
        let signals = Signals::new().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
        ignore_hangups().map_err(|error| anyhow!("cannot ignore SIGHUP: {error}"))?;
        let mut shutdown = requests(signals, parent);
        let settings = tokio::select! {
            settings = setup.finish() => settings?,
            _ = shutdown.recv() => return Ok(()),
        };
        Ok(dunlin_server::run(settings, clock, shutdown).await?)
    })?
}
