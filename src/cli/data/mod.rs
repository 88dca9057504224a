//! The commands that read and write keys: `put`, `post`, `patch`, `get`, `delete`, `list`, `find`, `export` and `import`.
//!
//! They have their own exit statuses, defined by [`Exit`]. This file connects them to the standard streams.

pub(super) mod batch;
pub(super) mod compare;
pub(super) mod entry;
pub(super) mod export;
pub(super) mod exporter;
mod files;
pub(super) mod find;
pub(super) mod import;
pub(super) mod input;
pub mod kv;
pub(super) mod namespaces;
pub(super) mod pages;
mod parts;
mod prefix;
mod replace;
pub(super) mod session;

use crate::process::escape::{self, Escaped};
use crate::process::exit::ExitStatus;
use dunlin_runtime::executor::block_on;
use export::{ExportArgs, ListArgs};
use import::ImportArgs;
use kv::{DeleteArgs, Destination, Exit, GetArgs, Output, PutArgs};
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

/// How a command writes to standard output.
#[derive(Clone, Copy)]
enum Stdout {
    Escaped,
    /// A pipe or file receives the exact bytes. They are still escaped on a terminal.
    Exact,
}

/// Runs `dunlin put`.
pub(super) fn put(args: &PutArgs) -> ExitCode {
    run(Stdout::Escaped, async |output| kv::put(args, &mut io::stdin(), output).await)
}

/// Runs `dunlin post`.
pub(super) fn post(args: &kv::PostArgs) -> ExitCode {
    run(Stdout::Escaped, async |output| kv::post(args, &mut io::stdin(), output).await)
}

/// Runs `dunlin patch`.
pub(super) fn patch(args: &kv::PatchArgs) -> ExitCode {
    run(Stdout::Exact, async |output| kv::patch(args, &mut io::stdin(), output).await)
}

/// Runs `dunlin get`.
pub(super) fn get(args: &GetArgs) -> ExitCode {
    let destination = if io::stdout().is_terminal() { Destination::Terminal } else { Destination::Redirected };
    let stdout = if args.target.json { Stdout::Escaped } else { Stdout::Exact };
    run(stdout, async |output| kv::get(args, destination, output).await)
}

/// Runs `dunlin delete`.
pub(super) fn delete(args: &DeleteArgs) -> ExitCode {
    run(Stdout::Escaped, async |output| kv::delete(args, output).await)
}

/// Runs `dunlin list`.
pub(super) fn list(args: &ListArgs) -> ExitCode {
    let stdout = if args.null { Stdout::Exact } else { Stdout::Escaped };
    run(stdout, async |output| kv::ignore_broken_pipe(export::list(args, output).await))
}

/// Runs `dunlin find`.
pub(super) fn find(args: &find::FindArgs) -> ExitCode {
    let stdout = if args.null { Stdout::Exact } else { Stdout::Escaped };
    run(stdout, async |output| kv::ignore_broken_pipe(find::find(args, output).await))
}

/// Runs `dunlin export`.
pub(super) fn export(args: &ExportArgs) -> ExitCode {
    run(Stdout::Escaped, async |output| kv::ignore_broken_pipe(export::export(args, output).await))
}

/// Runs `dunlin import`.
pub(super) fn import(args: &ImportArgs) -> ExitCode {
    run(Stdout::Escaped, async |output| import::import(args, output).await)
}

fn run(stdout: Stdout, command: impl AsyncFnOnce(Output<'_>) -> io::Result<Exit>) -> ExitCode {
    let mut escaped = Escaped(io::stdout());
    let mut stderr = Escaped(io::stderr());
    let is_exact = matches!(stdout, Stdout::Exact) && !escaped.0.is_terminal();
    let stdout: &mut dyn Write = if is_exact { &mut escaped.0 } else { &mut escaped };
    let ended = block_on(command(Output { stdout, stderr: &mut stderr })).and_then(|exit| exit);
    match ended {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(error) => {
            eprintln!("dunlin: {}", escape::line(error.to_string()));
            ExitStatus::CLIENT_FAILED.into()
        }
    }
}
