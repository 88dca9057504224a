//! The `dunlin` command line.
//!
//! Commands reach a node only by starting the server or through the HTTP API. Results go to standard output, so that
//! scripts can read them. Progress, hints and errors go to standard error.
//!
//! To add a command, define a clap struct with a `run` method and add a variant to `Command`.

mod access;
mod backup;
mod bench;
mod block_on;
mod certs;
mod client;
mod cluster;
mod completion;
mod dev;
mod exit;
pub mod export;
pub mod import;
mod inspect;
pub mod kv;
mod logging;
pub mod login;
mod overrides;
pub mod pages;
mod password;
mod pid_file;
mod serve;
mod shutdown;
mod stdout;

use crate::runtime::http::{WallClock, system_wall_clock};
use clap::{Parser, Subcommand};
use exit::ExitStatus;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

/// Commands that exit with status 3 on a usage error, because their status 2 means "siblings".
const CLIENT_COMMANDS: &[&str] = &["put", "get", "delete", "list", "export", "import"];

/// Shown at the end of `dunlin --help`.
const FIRST_STEPS: &str = "Quick start: run `dunlin dev`, then in another terminal `dunlin put greeting hello` and `dunlin get \
     greeting`.";

/// A leaderless, Dynamo-style key-value store with an HTTP API
#[derive(Parser)]
#[command(name = "dunlin", version, after_help = FIRST_STEPS)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Dev(dev::Dev),
    Put(kv::PutArgs),
    Get(kv::GetArgs),
    Delete(kv::DeleteArgs),
    List(export::ListArgs),
    Export(export::ExportArgs),
    Import(import::ImportArgs),
    Serve(serve::Serve),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    #[command(subcommand)]
    Namespace(access::NamespaceCommand),
    #[command(subcommand)]
    User(access::UserCommand),
    #[command(subcommand)]
    Token(access::TokenCommand),
    Backup(backup::Backup),
    Inspect(inspect::Inspect),
    Bench(Box<bench::Bench>),
    Completion(completion::Completion),
}

/// Runs the command given by the process's arguments.
pub fn main() -> ExitCode {
    run(std::env::args_os(), system_wall_clock)
}

/// Runs the command line `words`, whose first element is the program name. `clock` is the wall clock for `serve`; the
/// chaos harness passes a skewed one.
pub fn run(words: impl IntoIterator<Item = OsString>, clock: WallClock) -> ExitCode {
    let words: Vec<OsString> = words.into_iter().collect();
    let command = match CommandLine::try_parse_from(&words) {
        Ok(line) => line.command,
        Err(error) => return report_parse_error(&words, &error).into(),
    };
    let result = match command {
        Command::Dev(dev) => dev.run(),
        Command::Serve(serve) => serve.run(clock),
        Command::Cluster(command) => command.run(),
        Command::Certs(command) => command.run(),
        Command::Namespace(command) => command.run(),
        Command::User(command) => command.run(),
        Command::Token(command) => command.run(),
        Command::Put(args) => return client::put(&args),
        Command::Get(args) => return client::get(&args),
        Command::Delete(args) => return client::delete(&args),
        Command::List(args) => return client::list(&args),
        Command::Export(args) => return client::export(&args),
        Command::Import(args) => return client::import(&args),
        Command::Inspect(inspect) => inspect.run(),
        Command::Backup(backup) => backup.run(),
        Command::Bench(bench) => bench.run(),
        Command::Completion(completion) => completion.run(),
    };
    match result {
        Ok(()) => ExitStatus::OK.into(),
        Err(failure) => {
            // If standard error is closed, the exit status still reports the failure.
            let _ = writeln!(std::io::stderr(), "dunlin: {failure}");
            failure.status.into()
        }
    }
}

/// Prints the help, version or usage error, and returns the exit status.
fn report_parse_error(words: &[OsString], error: &clap::Error) -> ExitStatus {
    let _ = error.print();
    let client =
        words.get(1).and_then(|command| command.to_str()).is_some_and(|command| CLIENT_COMMANDS.contains(&command));
    match (error.use_stderr(), client) {
        (false, _) => ExitStatus::OK,
        (true, true) => ExitStatus::CLIENT_FAILED,
        (true, false) => ExitStatus::USAGE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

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
