//! The `dunlin` command line.
//!
//! Commands reach a node only by starting the server or through the HTTP API. Results go to standard output, so that
//! scripts can read them. Progress, hints and errors go to standard error.
//!
//! To add a command, define a clap struct with a `run` method and add a variant to `Command`.

// Declared first, so that its `eprintln!` applies to all other modules.
#[macro_use]
mod process;

mod access;
mod backup;
mod bench;
mod certs;
mod cluster;
mod completion;
mod data;
mod dev;
mod history;
mod inspect;
mod man;
mod namespace_file;
mod reach;
mod remote;
mod serve;
mod strong;
mod watch;

pub use cluster::ShardingFile;
pub use data::kv;
pub use remote::login;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use dunlin_host::process::wall_clock::{WallClock, system_wall_clock};
use process::exit::ExitStatus;
use process::paths::with_local_paths;
use std::ffi::OsString;
use std::process::ExitCode;

/// Commands that exit with status 3 on a usage error, because their status 2 means "siblings".
const DATA_COMMANDS: &[&str] =
    &["put", "post", "patch", "get", "delete", "increment", "touch", "list", "find", "export", "import"];

/// Shown at the end of `dunlin --help`.
const FIRST_STEPS: &str = "Quick start: run `dunlin serve` for one durable node or `dunlin dev` for three temporary ones. Then, \
     in another terminal, run `dunlin put greeting hello` and `dunlin get greeting`.";

/// A leaderless, Dynamo-style key-value store with an HTTP API
#[derive(Parser)]
#[command(name = "dunlin", version, long_version = long_version(), after_help = FIRST_STEPS)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Dev(dev::Dev),
    Put(kv::PutArgs),
    Post(kv::PostArgs),
    Patch(kv::PatchArgs),
    Get(kv::GetArgs),
    Delete(kv::DeleteArgs),
    Increment(strong::Increment),
    Touch(strong::Touch),
    List(data::export::ListArgs),
    Find(data::find::FindArgs),
    Export(data::export::ExportArgs),
    Import(data::import::ImportArgs),
    Shell(strong::Shell),
    Lock(strong::LockCommand),
    #[command(hide = true)]
    Supervise(strong::Supervisor),
    Watch(watch::WatchCommand),
    Changes(history::ChangesCommand),
    History(history::HistoryCommand),
    Serve(serve::Serve),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    #[command(subcommand)]
    Namespace(access::NamespaceCommand),
    #[command(subcommand)]
    Auth(access::AuthCommand),
    #[command(subcommand)]
    User(access::UserCommand),
    #[command(subcommand)]
    Token(access::TokenCommand),
    Backup(backup::Backup),
    Restore(backup::Restore),
    Inspect(inspect::Inspect),
    Migrate(serve::migrate::Migrate),
    Bench(Box<bench::Bench>),
    Completion(completion::Completion),
    Man(man::Man),
}

/// Runs the command given by the process's arguments.
pub fn main() -> ExitCode {
    run(std::env::args_os(), system_wall_clock)
}

/// Runs the command line `words`, whose first element is the program name. `clock` is the wall clock for `serve`; the
/// chaos harness passes a skewed one.
pub fn run(words: impl IntoIterator<Item = OsString>, clock: WallClock) -> ExitCode {
    let words: Vec<OsString> = words.into_iter().collect();
    let matches = with_local_paths(CommandLine::command()).try_get_matches_from(&words);
    let command = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(line) => line.command,
        Err(error) => return report_parse_error(&words, &error).into(),
    };
    let result = match command {
        Command::Dev(dev) => dev.run(),
        Command::Serve(serve) => serve.run(clock),
        Command::Cluster(command) => command.run(),
        Command::Certs(command) => command.run(),
        Command::Namespace(command) => command.run(),
        Command::Auth(command) => command.run(),
        Command::User(command) => command.run(),
        Command::Token(command) => command.run(),
        Command::Put(args) => return data::put(&args),
        Command::Post(args) => return data::post(&args),
        Command::Patch(args) => return data::patch(&args),
        Command::Get(args) => return data::get(&args),
        Command::Delete(args) => return data::delete(&args),
        Command::Increment(increment) => return increment.run(),
        Command::Touch(touch) => return touch.run(),
        Command::List(args) => return data::list(&args),
        Command::Find(args) => return data::find(&args),
        Command::Export(args) => return data::export(&args),
        Command::Import(args) => return data::import(&args),
        Command::Shell(shell) => shell.run(),
        Command::Lock(lock) => match lock.run() {
            Ok(status) => return status,
            Err(failure) => Err(failure),
        },
        Command::Supervise(supervisor) => match supervisor.run() {
            Ok(status) => return status,
            Err(failure) => Err(failure),
        },
        Command::Watch(watch) => watch.run(),
        Command::Changes(changes) => changes.run(),
        Command::History(history) => history.run(),
        Command::Inspect(inspect) => inspect.run(),
        Command::Migrate(migrate) => migrate.run(),
        Command::Backup(backup) if backup.follow => backup::continuous::follow(&backup),
        Command::Backup(backup) => backup.run(),
        Command::Restore(restore) => backup::continuous::restore(&restore),
        Command::Bench(bench) => bench.run(),
        Command::Completion(completion) => completion.run(),
        Command::Man(man) => man.run(),
    };
    match result {
        Ok(()) => ExitStatus::OK.into(),
        Err(failure) => {
            // If standard error is closed, the exit status still reports the failure.
            eprintln!("dunlin: {failure}");
            ExitStatus::of(&failure).into()
        }
    }
}

fn long_version() -> String {
    format!("{}\ncluster versions: {}", env!("CARGO_PKG_VERSION"), dunlin_model::base::VersionRange::SUPPORTED)
}

/// Prints the help, version or usage error, and returns the exit status.
fn report_parse_error(words: &[OsString], error: &clap::Error) -> ExitStatus {
    let _ = error.print();
    let client =
        words.get(1).and_then(|command| command.to_str()).is_some_and(|command| DATA_COMMANDS.contains(&command));
    match (error.use_stderr(), client) {
        (false, _) => ExitStatus::OK,
        (true, true) => ExitStatus::CLIENT_FAILED,
        (true, false) => ExitStatus::USAGE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn every_command_has_a_description() {
        let mut commands = vec![CommandLine::command()];
        while let Some(command) = commands.pop() {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!(about.starts_with(|first: char| first.is_ascii_uppercase()), "{}: {about:?}", command.get_name());
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
