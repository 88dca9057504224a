//! Refuses a URL in every argument that is a path, and names paths in errors.

use anyhow::anyhow;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use dunlin_host::paths::{is_remote, may_be_remote};
use std::any::TypeId;
use std::io;
use std::path::{Path, PathBuf};

/// Returns `command` with a parser for local paths in all its path arguments, and in those of its subcommands.
pub(crate) fn with_local_paths(command: Command) -> Command {
    let remedy = match command.get_name() {
        "backup" => {
            "To store a backup elsewhere, pipe `--to -` into a program such as `aws s3 cp - URL`, or copy a local backup \
             with rclone or rsync"
        }
        _ => "Use another program to transfer the file",
    };
    // Nobody notices that a backup has stayed on its machine until it is needed.
    let is_refused = if command.get_name() == "backup" { may_be_remote } else { is_remote };
    let check = move |path: PathBuf| {
        if is_refused(&path.to_string_lossy()) {
            return Err(format!(
                "expected a local path, not a URL or host. {remedy}. If it is local, start it with ./"
            ));
        }
        Ok(path)
    };
    let with_check = |argument: Arg| {
        if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            argument.value_parser(PathBufValueParser::new().try_map(check))
        } else {
            argument
        }
    };
    command.mut_args(with_check).mut_subcommands(with_local_paths)
}

/// Adds the name of a file to an error.
pub(crate) fn with_path(path: impl AsRef<Path>, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.as_ref().display()))
}

pub(crate) fn path_error(path: &Path) -> impl Fn(io::Error) -> anyhow::Error {
    move |error| anyhow!("{}: {error}", path.display())
}
