//! Opens standard input, standard output and named pipes for a cluster backup.

use crate::data::input::open::BACKUP_MAGIC;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// Returns whether `path` names standard output.
pub(crate) fn is_stdout(path: &Path) -> bool {
    matches!(path.to_str(), Some("-" | "/dev/stdout" | "/dev/fd/1"))
}

/// Opens `path` if it is standard output or a named pipe, in which case it waits for a reader. Fails for a terminal.
pub(crate) fn open_output(path: &Path) -> io::Result<Option<File>> {
    if is_stdout(path) {
        if io::stdout().is_terminal() {
            return Err(io::Error::other("standard output is a terminal; redirect it, or pass a path to --to"));
        }
        return Ok(Some(File::from(io::stdout().as_fd().try_clone_to_owned()?)));
    }
    if path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        return File::options().write(true).open(path).map(Some);
    }
    Ok(None)
}

/// Opens a backup so that it can be read repeatedly. `-` is standard input. A pipe is copied to an unnamed temporary file.
pub(crate) fn open_input(path: &Path) -> io::Result<File> {
    let mut input = match path.to_str() {
        Some("-" | "/dev/stdin") => File::from(io::stdin().as_fd().try_clone_to_owned()?),
        _ => File::open(path)?,
    };
    if input.is_terminal() {
        return Err(io::Error::other("the input is a terminal; redirect it, or give the path of a backup"));
    }
    if input.metadata()?.is_file() && input.stream_position()? == 0 {
        return Ok(input);
    }
    copy_to_temporary_file(&input).map_err(|error| {
        let directory = std::env::temp_dir();
        io::Error::other(format!("cannot copy the input to TMPDIR ({}): {error}", directory.display()))
    })
}

fn copy_to_temporary_file(mut input: &File) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    let mut start = Vec::new();
    input.take(BACKUP_MAGIC.len() as u64).read_to_end(&mut start)?;
    io::copy(&mut start.as_slice(), &mut copy)?;
    // Other input may be endless, and its first bytes suffice to reject it.
    if start == BACKUP_MAGIC {
        io::copy(&mut input, &mut copy)?;
    }
    copy.rewind()?;
    Ok(copy)
}
