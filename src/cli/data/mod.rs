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

use crate::process::block_on::block_on;
use crate::process::escape::{self, Escaped};
use crate::process::exit::ExitStatus;
use export::{ExportArgs, ListArgs};
use import::ImportArgs;
use kv::{DeleteArgs, Destination, Exit, GetArgs, Output, PutArgs};
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

/// Runs `dunlin put`.
pub(super) fn put(args: &PutArgs) -> ExitCode {
    let (mut stdout, mut stderr) = streams();
    let output = Output { stdout: &mut stdout, stderr: &mut stderr };
    run(async { kv::put(args, &mut io::stdin(), output).await })
}

/// Runs `dunlin post`.
pub(super) fn post(args: &kv::PostArgs) -> ExitCode {
    let (mut stdout, mut stderr) = streams();
    run(kv::post(args, &mut io::stdin(), Output { stdout: &mut stdout, stderr: &mut stderr }))
}

/// Runs `dunlin patch`.
pub(super) fn patch(args: &kv::PatchArgs) -> ExitCode {
    let (mut escaped, mut stderr) = streams();
    let stdout: &mut dyn Write = if escaped.0.is_terminal() { &mut escaped } else { &mut escaped.0 };
    run(kv::patch(args, &mut io::stdin(), Output { stdout, stderr: &mut stderr }))
}

/// Runs `dunlin get`.
pub(super) fn get(args: &GetArgs) -> ExitCode {
    let (mut escaped, mut stderr) = streams();
    let destination = if escaped.0.is_terminal() { Destination::Terminal } else { Destination::Redirected };
    // A pipe or file receives the exact value.
    let stdout: &mut dyn Write =
        if args.target.json || escaped.0.is_terminal() { &mut escaped } else { &mut escaped.0 };
    run(kv::get(args, destination, Output { stdout, stderr: &mut stderr }))
}

/// Runs `dunlin delete`.
pub(super) fn delete(args: &DeleteArgs) -> ExitCode {
    let (mut stdout, mut stderr) = streams();
    run(kv::delete(args, Output { stdout: &mut stdout, stderr: &mut stderr }))
}

/// Runs `dunlin list`.
pub(super) fn list(args: &ListArgs) -> ExitCode {
    let (mut escaped, mut stderr) = streams();
    let stdout: &mut dyn Write = if args.null && !escaped.0.is_terminal() { &mut escaped.0 } else { &mut escaped };
    run(async { ignore_broken_pipe(export::list(args, Output { stdout, stderr: &mut stderr }).await) })
}

/// Runs `dunlin find`.
pub(super) fn find(args: &find::FindArgs) -> ExitCode {
    let (mut escaped, mut stderr) = streams();
    let stdout: &mut dyn Write = if args.null && !escaped.0.is_terminal() { &mut escaped.0 } else { &mut escaped };
    run(async { ignore_broken_pipe(find::find(args, Output { stdout, stderr: &mut stderr }).await) })
}

/// Runs `dunlin export`.
pub(super) fn export(args: &ExportArgs) -> ExitCode {
    let (mut stdout, mut stderr) = streams();
    run(async { ignore_broken_pipe(export::export(args, Output { stdout: &mut stdout, stderr: &mut stderr }).await) })
}

/// Runs `dunlin import`.
pub(super) fn import(args: &ImportArgs) -> ExitCode {
    let (mut stdout, mut stderr) = streams();
    let output = Output { stdout: &mut stdout, stderr: &mut stderr };
    run(import::import(args, output))
}

/// Treats a closed pipe, as in `dunlin list | head`, as success.
fn ignore_broken_pipe(ended: io::Result<Exit>) -> io::Result<Exit> {
    match ended {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Exit::Done),
        ended => ended,
    }
}

fn run(command: impl Future<Output = io::Result<Exit>>) -> ExitCode {
    match block_on(command).and_then(|exit| exit) {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(error) => {
            eprintln!("dunlin: {}", escape::line(error.to_string()));
            ExitStatus::CLIENT_FAILED.into()
        }
    }
}

fn streams() -> (Escaped<io::Stdout>, Escaped<io::Stderr>) {
    (Escaped(io::stdout()), Escaped(io::stderr()))
}
