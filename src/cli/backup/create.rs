//! Writes a cluster backup.

use super::Backup;
use super::archive::ArchiveWriter;
use super::manifest::{Contents, Manifest};
use super::snapshot::Source;
use crate::data::session::Session;
use anyhow::{Result, bail};
use dunlin_core::store::SecretKey;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::Value;
use std::fs::File;

/// Writes the keys and policies to a file which only its owner can read. The file appears atomically, and is
/// durable on return. Also returns the number of keys with an incomplete value.
pub(super) async fn create(session: &Session, options: &Backup, key: Option<&SecretKey>) -> Result<(Contents, u64)> {
    let to = std::path::absolute(&options.to)?;
    let Some((directory, name)) = to.parent().zip(to.file_name()).filter(|_| !to.is_dir()) else {
        bail!("it is a directory; a cluster backup is one file, so give a file name");
    };
    if to.exists() && !to.is_file() {
        bail!("it is not a regular file");
    }
    if to.exists() && !options.force {
        bail!("the file exists; choose another name, or replace it with --force");
    }
    let mut manifest = Manifest::fetch(session).await?;
    manifest.limit_to(options.prefix.as_deref())?;
    std::fs::create_dir_all(directory)?;
    // The temporary file has mode 600, and is removed after an error.
    let file = tempfile::Builder::new().prefix(name).suffix(".partial").tempfile_in(directory)?;
    let mut archive = ArchiveWriter::new(file, key)?;
    archive.write_line(&serde_json::to_string(&manifest)?)?;
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let (mut keys, mut incomplete) = (0, 0);
    let mut write_line = |line: &Value| {
        if let Some(Value::Array(siblings)) = line.get("siblings") {
            keys += 1;
            incomplete += u64::from(siblings.iter().any(|sibling| sibling.get("incomplete").is_some()));
        }
        progress.set_message(format!("{keys} keys"));
        archive.write_line(&line.to_string())
    };
    let strong = if options.no_snapshot { Vec::new() } else { manifest.strong_prefixes() };
    let source = Source { session, quorum: &options.quorum, prefix: manifest.key_prefix(), strong };
    source.export(directory, &mut write_line).await?;
    let file = archive.finish()?;
    file.as_file().sync_all()?;
    if options.force { file.persist(&to) } else { file.persist_noclobber(&to) }?;
    File::open(directory)?.sync_all()?;
    Ok((manifest.contents(keys), incomplete))
}
