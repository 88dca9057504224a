//! Chooses the disk that a node runs on, and opens the store on it.
//!
//! The rest of the runtime refers to the disk only as [`NodeDisk`], so another backend needs changes only here.

use super::disk::RealDisk;
use super::encryption::{encryption, key_variable};
use crate::causal::Actor;
use crate::runtime::platform::platform;
use crate::runtime::process::error::ServeError;
use crate::runtime::process::open_files::OpenFiles;
use crate::runtime::settings::Settings;
use crate::store::{
    self, CodecOptions, CompressionChoice, Disk, InitialState, OpenError, OpenOptions, OpenOutcome, Opened, Recovered,
};
use std::sync::Arc;

/// The disk of a running node.
pub type NodeDisk = RealDisk;

/// An open file on a [`NodeDisk`].
pub(crate) type NodeFile = <NodeDisk as Disk>::File;

/// Opens the disk that the settings select.
pub(crate) fn open_disk(settings: &Settings) -> Result<Arc<NodeDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    let disk = RealDisk::open(directory).map_err(|error| ServeError::from_store(directory, &error.into()))?;
    Ok(Arc::new(disk))
}

/// Locks and recovers the store on `disk`, or creates it. The store gets a new actor of `actor_epoch`.
pub(crate) fn open_store(
    settings: &Settings,
    disk: Arc<NodeDisk>,
    compression: Arc<dyn CompressionChoice>,
    actor_epoch: u64,
) -> Result<Opened<NodeDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    let encryption = encryption(&settings.storage.encryption_key_file, key_variable().as_deref())
        .map_err(|error| ServeError::Refused(error.to_string()))?;
    let fresh_actor = Actor::from_random(actor_epoch, rand::random());
    let options = OpenOptions {
        fresh_actor,
        segment_bytes: u32::try_from(settings.storage.segment_bytes.0).unwrap_or(u32::MAX),
        durability: settings.storage.durability,
        boot: platform().boot_id(),
        initial_state: InitialState::Bootstrapping,
        codec: CodecOptions { compression, encryption },
    };
    let opened = store::open(disk, options).and_then(|opened| opened.renew_actor(fresh_actor));
    let opened = opened.map_err(|error| match error {
        OpenError::Locked => ServeError::Refused(format!(
            "{}: another process has locked this data directory; each node needs its own",
            directory.display()
        )),
        error => ServeError::from_store(directory, &error),
    })?;
    opened.reader.set_max_open_segments(OpenFiles::current().budget(settings).segments);
    log_recovery(&opened.recovered);
    Ok(opened)
}

fn log_recovery(recovered: &Recovered) {
    match recovered.outcome {
        OpenOutcome::New => tracing::info!(actor = %recovered.actor, "new data directory"),
        OpenOutcome::SameActor => tracing::info!(actor = %recovered.actor, "data directory recovered"),
        OpenOutcome::NewActor { reason } => {
            tracing::warn!(actor = %recovered.actor, ?reason, "data directory recovered under a new actor");
        }
    }
    for finding in &recovered.findings {
        tracing::warn!(?finding, "recovery found a problem");
    }
}
