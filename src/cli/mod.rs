//! Floor 6: the command line.
//!
//! Owns: commands, what they print, their exit status; how clusters are born (`cluster init`) and how a
//! whole one runs on one machine (`dev`). Must not know: what happens inside a node: it starts
//! `runtime::server` or talks HTTP like anybody else. Invariant: standard output carries only what a
//! program may want to read; everything for people is on standard error.
//!
//! A command is a struct of arguments with a `run`, in a file of its own, and a line in [`Command`].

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

/// Commands that talk to a cluster as a client: their exit statuses are API.md's, also for a wrong call.
const CLIENT_COMMANDS: &[&str] = &["put", "get", "delete", "list", "export", "import"];

/// What whoever asks for help may want to type next.
const FIRST_STEPS: &str =
    "To begin: `dunlin dev` in one terminal; `dunlin put greeting hello` and `dunlin get greeting` in another.";

/// A leaderless key-value store: always writeable, never silently lost, spoken to with curl.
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

/// Runs the command the process was started with.
pub fn main() -> ExitCode {
    run(std::env::args_os(), system_wall_clock)
}

/// Runs a command, its program's name first. A node goes by this wall clock, which no setting can change: chaos hands in
/// wrong ones.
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
            // A closed standard error leaves nobody to tell; the status still does.
            let _ = writeln!(std::io::stderr(), "dunlin: {failure}");
            failure.status.into()
        }
    }
}

/// Prints help, version or what is wrong with the call.
fn report_parse_error(words: &[OsString], error: &clap::Error) -> ExitStatus {
    // A closed standard output or error leaves nobody to tell.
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
    fn the_command_line_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn every_command_says_what_it_does() {
        let mut commands = vec![CommandLine::command()];
        while let Some(command) = commands.pop() {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!(about.starts_with(|first: char| first.is_ascii_uppercase()), "{}: {about:?}", command.get_name());
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
