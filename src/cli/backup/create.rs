//! Writes a cluster backup.

use super::Backup;
use super::archive::ArchiveWriter;
use super::manifest::{Contents, Manifest};
use super::marker::check_no_restore;
use super::new_file::{NewFile, remove_partial_files};
use super::previous::{KeyCounts, PreviousBackup};
use super::snapshot::Source;
use crate::data::entry::key_bytes;
use crate::data::session::Session;
use crate::process::state::StateLock;
use anyhow::{Result, bail};
use dunlin_store::SecretKey;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::Value;
use std::fs::File;
use std::path::Path;

/// The numbers of keys in a new backup.
struct Written {
    keys: u64,
    /// The keys with the prefix of the previous backup.
    covered: KeyCounts,
    /// The keys with an incomplete value.
    incomplete: u64,
}

/// Writes the keys and policies to a file which only its owner can read. The file appears atomically, and is
/// durable on return. Also returns the number of keys with an incomplete value.
pub(super) async fn create(session: &Session, options: &Backup, key: Option<&SecretKey>) -> Result<(Contents, u64)> {
    // A rename onto a symbolic link would replace the link, and leave its target stale.
    let to = if options.to.exists() { options.to.canonicalize()? } else { std::path::absolute(&options.to)? };
    let Some((directory, name)) = to.parent().zip(to.file_name()).filter(|_| !to.is_dir()) else {
        bail!("it is a directory; a cluster backup is one file, so give a file name");
    };
    if to.exists() && !to.is_file() {
        bail!("it is not a regular file or a pipe");
    }
    let is_replacing = to.exists();
    if is_replacing && !options.force {
        bail!("the file exists; choose another name, or replace it with --force");
    }
    // A slow backup must not replace a later one. A new name needs no lock, because only one backup can publish it.
    let _lock = if is_replacing { Some(StateLock::acquire(&to)?) } else { None };
    let manifest = fetch_manifest(session, options).await?;
    let cluster = session.client().cluster_id();
    let mut previous = PreviousBackup::default();
    if is_replacing {
        previous = PreviousBackup::open(&to, key.map_or(&[], std::slice::from_ref), cluster)?;
        previous.check_prefix(manifest.key_prefix())?;
    }
    std::fs::create_dir_all(directory)?;
    if let Err(error) = remove_partial_files(directory) {
        eprintln!("warning: cannot remove the files of interrupted backups: {error}");
    }
    let file = NewFile::create(directory)?;
    let Written { keys, covered, incomplete } =
        write(session, options, key, &manifest, &previous, directory, file.file()).await?;
    previous.check_size(&covered, file.file().metadata()?.len())?;
    file.file().sync_all()?;
    if is_replacing && incomplete > 0 {
        let mut other = to.clone().into_os_string();
        other.push(".incomplete");
        file.replace(&other)?;
        bail!(
            "the existing file was kept, because it may have the {incomplete} values that are now incomplete; the new \
             backup is {}",
            other.display()
        );
    }
    if is_replacing { file.replace(name) } else { file.publish(name) }?;
    Ok((manifest.contents(keys), incomplete))
}

/// Like [`create`], for standard output or a named pipe.
pub(super) async fn stream(
    session: &Session,
    options: &Backup,
    key: Option<&SecretKey>,
    output: &File,
) -> Result<(Contents, u64)> {
    let manifest = fetch_manifest(session, options).await?;
    let directory = std::env::temp_dir();
    let written = write(session, options, key, &manifest, &PreviousBackup::default(), &directory, output).await?;
    if output.metadata()?.is_file() {
        output.sync_all()?;
    }
    Ok((manifest.contents(written.keys), written.incomplete))
}

async fn fetch_manifest(session: &Session, options: &Backup) -> Result<Manifest> {
    let mut manifest = Manifest::fetch(session).await?;
    manifest.limit_to(options.prefix.as_deref())?;
    check_no_restore(session, manifest.key_prefix()).await?;
    Ok(manifest)
}

/// Writes the backup, with temporary files in `directory`. After an error, `output` lacks the last block, so that a
/// restore rejects it.
async fn write(
    session: &Session,
    options: &Backup,
    key: Option<&SecretKey>,
    manifest: &Manifest,
    previous: &PreviousBackup,
    directory: &Path,
    output: &File,
) -> Result<Written> {
    let cluster = session.client().cluster_id();
    let mut archive = if key.is_none() {
        ArchiveWriter::deduplicable(output, cluster)?
    } else {
        ArchiveWriter::new(output, key, cluster)?
    };
    archive.write_line(&serde_json::to_string(manifest)?)?;
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let mut keys = 0;
    let mut covered = KeyCounts::default();
    let mut incomplete = 0;
    let mut write_line = |line: &Value| {
        if let Some(Value::Array(siblings)) = line.get("siblings") {
            keys += 1;
            if key_bytes(line).is_some_and(|key| previous.covers(&key)) {
                covered.all += 1;
                covered.permanent += u64::from(siblings.iter().any(is_permanent));
            }
            if siblings.iter().any(|sibling| sibling.get("incomplete").is_some()) {
                incomplete += 1;
            }
        }
        progress.set_message(format!("{keys} keys"));
        archive.write_line(&line.to_string())
    };
    let strong = if options.no_snapshot { Vec::new() } else { manifest.strong_prefixes() };
    let source = Source { session, quorum: &options.quorum, prefix: manifest.key_prefix(), followed: strong };
    source.export(directory, &mut write_line).await?;
    // A URL that was down at the start may now show that the command has chosen the wrong cluster.
    session.client().verify_urls().await?;
    check_no_restore(session, manifest.key_prefix()).await?;
    if keys == 0 && manifest.key_prefix().contains(&b'*') {
        bail!("no key has this prefix; a prefix has no wildcards, so omit the *");
    }
    archive.finish()?;
    Ok(Written { keys, covered, incomplete })
}

fn is_permanent(sibling: &Value) -> bool {
    sibling.get("expires_at").is_none_or(Value::is_null)
}
