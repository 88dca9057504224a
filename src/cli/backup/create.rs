//! Writes a cluster backup.

use super::archive::ArchiveWriter;
use super::manifest::{Contents, Manifest};
use crate::data::exporter::{Exporter, ReadQuorum};
use crate::data::pages::RangeArgs;
use crate::data::session::Session;
use dunlin_core::store::SecretKey;
use dunlin_runtime::maintenance::restore::Existing;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::Value;
use std::fs::File;
use std::io;
use std::path::Path;

/// Writes all keys and policies to the file `to`, which only its owner can read. The file appears atomically, and is
/// durable on return. Also returns the number of keys with an incomplete value.
pub(super) async fn create(
    session: &Session,
    quorum: &ReadQuorum,
    to: &Path,
    key: Option<&SecretKey>,
    existing: Existing,
) -> io::Result<(Contents, u64)> {
    let to = std::path::absolute(to)?;
    let Some((directory, name)) = to.parent().zip(to.file_name()).filter(|_| !to.is_dir()) else {
        return Err(io::Error::other("it is a directory; a cluster backup is one file, so give a file name"));
    };
    if to.exists() && !to.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if to.exists() && existing == Existing::Refuse {
        return Err(io::Error::other("the file exists; choose another name, or replace it with --force"));
    }
    let manifest = Manifest::fetch(session).await.map_err(io::Error::other)?;
    std::fs::create_dir_all(directory)?;
    // The temporary file has mode 600, and is removed after an error.
    let file = tempfile::Builder::new().prefix(name).suffix(".partial").tempfile_in(directory)?;
    let mut archive = ArchiveWriter::new(file, key)?;
    archive.write_line(&serde_json::to_string(&manifest)?)?;
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let mut keys = 0;
    let mut write_line = |line: &Value| {
        keys += u64::from(line.get("siblings").is_some());
        progress.set_message(format!("{keys} keys"));
        archive.write_line(&line.to_string())
    };
    let exporter = Exporter::new(session, quorum, &mut write_line);
    let incomplete = exporter.run(&RangeArgs::default()).await.map_err(io::Error::other)?;
    let file = archive.finish()?;
    file.as_file().sync_all()?;
    match existing {
        Existing::Refuse => file.persist_noclobber(&to)?,
        Existing::Overwrite => file.persist(&to)?,
    };
    File::open(directory)?.sync_all()?;
    Ok((manifest.contents(keys), incomplete))
}
