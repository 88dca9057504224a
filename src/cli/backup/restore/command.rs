//! `dunlin restore` of a backup file or a node backup, and `--abandon`.

use super::access::Access;
use super::file::BackupFile;
use super::restorer::Restorer;
use super::source::Source;
use crate::backup::runs::Scratch;
use crate::backup::{Restore, load_keys, marker, master_keys};
use crate::process::block_on::block_on;
use crate::process::exit::usage;
use crate::serve::migrate::check_directory;
use anyhow::{Result, anyhow};
use dunlin_host::process::open_files::OpenFiles;
use dunlin_model::base::shortened_key;
use dunlin_runtime::maintenance::restore::{restore_node, verify_node};
use dunlin_store::{Encryption, SecretKey};
use serde_json::json;
use std::fmt::Display;
use std::path::Path;

pub(in crate::backup) fn run(options: &Restore) -> Result<()> {
    if let Some(id) = &options.abandon {
        let session = options.cluster.session().map_err(usage)?;
        block_on(marker::remove(&session, id))??;
        return options.format.print(&json!({"abandoned": id}), "abandoned the restore; its keys were kept\n");
    }
    let path = options.backup.as_deref().ok_or_else(|| usage("give the path of a backup"))?;
    let encryption = load_keys(&options.encryption_key_file)?;
    if options.at.is_some() || (options.dry_run && path.is_dir()) {
        let option = if options.at.is_some() { "--at needs" } else { "--dry-run needs a backup file, or" };
        return Err(invalid(path, &format!("{option} a directory with restore points of `dunlin backup --follow`")));
    }
    if path.is_dir() {
        restore_directory(options, path, encryption.as_ref())
    } else {
        restore_file(options, path, encryption)
    }
}

fn restore_file(options: &Restore, path: &Path, encryption: Option<Encryption>) -> Result<()> {
    let (file, mut manifest) =
        BackupFile::open(path, master_keys(encryption), options.prefix()).map_err(|error| invalid(path, &error))?;
    if options.to.is_some() {
        return Err(usage("a cluster backup is restored into a running cluster; use --url, not --to"));
    }
    let contents = manifest.contents(file.keys);
    let origin = contents.cluster_id.as_ref().map(|id| format!(" of cluster {id}")).unwrap_or_default();
    let description = format!("{contents} from {}{origin}", contents.created_at);
    if options.check {
        for key in &file.incomplete {
            eprintln!("key \"{}\": a value was already incomplete when it was backed up", shortened_key(key));
        }
        return options.format.print(&json!({"contents": contents}), &format!("the backup is intact: {description}\n"));
    }
    manifest.convert_namespaces(options.cluster_version).map_err(|error| invalid(path, &error))?;
    let scratch = &Scratch { directory: std::env::temp_dir(), key: Some(SecretKey::new(rand::random())) };
    let source = Source { manifest, times: None, records: &|| file.records(scratch), scratch };
    let restore = async {
        let access = Access::open(options, file.id.clone()).await?;
        let restorer = Restorer::prepare(options, &access, &source).await?;
        if options.dry_run {
            let counts = restorer.count().await?;
            return anyhow::Ok((json!({"plan": counts}), format!("{counts}\n")));
        }
        let (_, summary) = restorer.apply().await?;
        Ok((json!({"contents": contents, "keys": summary}), format!("restored {description}: {summary}\n")))
    };
    let (done, text) =
        block_on(restore)?.map_err(|error| anyhow!("cannot restore into {}: {error}", options.cluster.url()))?;
    options.format.print(&done, &text)
}

fn restore_directory(options: &Restore, path: &Path, encryption: Option<&Encryption>) -> Result<()> {
    if options.prefix().is_some() {
        return Err(usage("--prefix and --keys-only need a cluster backup, but this is a backup of one node"));
    }
    OpenFiles::raise();
    check_directory(path)?;
    verify_node(path, encryption).map_err(|error| invalid(path, &error))?;
    if options.check {
        return options.format.print(&json!({"directory": path.to_string_lossy()}), "the backup is intact\n");
    }
    let Some(data) = &options.to else {
        return Err(usage("this is a backup of one node; stop the node and pass --to with its data directory"));
    };
    let moved_to = restore_node(path, data, options.existing())
        .map_err(|error| anyhow!("cannot restore into {}: {error}", data.display()))?;
    let moved_to = moved_to.map(|path| path.display().to_string());
    if let Some(path) = &moved_to {
        eprintln!("the previous files are in {path}; delete it once the node is ready");
    }
    let done = json!({"directory": data.to_string_lossy(), "previous_files": moved_to});
    options.format.print(&done, &format!("restored {}; now start the node\n", data.display()))
}

fn invalid(backup: &Path, error: &dyn Display) -> anyhow::Error {
    anyhow!("{}: {error}; nothing was written", backup.display())
}
