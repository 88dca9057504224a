//! Chooses the disk that a node runs on, and opens the store on it.

use super::encryption::{encryption, key_variable};
pub use super::node_disk::{NodeDisk, NodeFile};
use dunlin_host::data_dir::identity::{NodeIdentity, check_cluster_version, create_data_dir};
use dunlin_host::data_dir::storage_mode::{check_durable, claim_for_memory};
use dunlin_host::platform::platform;
use dunlin_host::process::error::ServeError;
use dunlin_host::process::open_files::OpenFiles;
use dunlin_host::settings::{Durability, Settings};
use dunlin_model::base::NodeVersions;
use dunlin_model::causal::Actor;
use dunlin_store::{
    CodecOptions, CompressionChoice, Disk, DiskErrorKind, InitialState, OpenOptions, OpenOutcome, Opened, Recovered,
    Reserve,
};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::sync::Arc;

/// Checks that this binary can use the data directory, and then deletes the ballast file if the disk is full. A starting
/// node must call this before it writes any file.
pub fn prepare_to_start(settings: &Settings) -> Result<(), ServeError> {
    check_cluster_version(settings)?;
    let directory = &settings.node.data_dir;
    // `open_disk` reports a missing or unusable directory.
    if let Ok(disk) = NodeDisk::open(directory) {
        dunlin_store::check_format(&disk).map_err(|error| ServeError::from_store(directory, &error))?;
        disk.update_ballast(Reserve::default(), 0);
    }
    Ok(())
}

pub(crate) fn reserve_of(settings: &Settings) -> Reserve {
    Reserve::new(settings.storage.reserve_bytes.0, settings.storage.segment_bytes.0)
}

/// Creates the data directory if necessary, locks it, and opens the disk that the settings select.
pub fn open_disk(settings: &Settings) -> Result<Arc<NodeDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    create_data_dir(directory)?;
    let disk = NodeDisk::open(directory).and_then(|disk| disk.lock().map(|()| disk));
    let disk = disk.map_err(|error| match error.kind {
        DiskErrorKind::Locked => ServeError::Refused(format!(
            "{}: another process has locked this data directory; each node needs its own",
            directory.display()
        )),
        _ => ServeError::from_store(directory, &error.into()),
    })?;
    if settings.storage.durability != Durability::Memory {
        return check_durable(directory).map(|()| Arc::new(disk));
    }
    // A core dump would write all keys and values to the disk.
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        tracing::warn!(%error, "cannot disable core dumps");
    }
    Ok(Arc::new(disk.in_memory()))
}

/// Recovers the store on `disk`, or creates it. The store gets a new actor.
pub fn open_store(
    settings: &Settings,
    disk: Arc<NodeDisk>,
    compression: Arc<dyn CompressionChoice>,
    identity: &NodeIdentity,
) -> Result<Opened<NodeDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    let encryption = encryption(&settings.storage.encryption_key_file, key_variable().as_deref())
        .map_err(|error| ServeError::Refused(error.to_string()))?;
    let mut initial_state = InitialState::Bootstrapping;
    let mut fresh_actor = Actor::from_random(identity.layout.epoch, rand::random());
    let mut max_open_segments = OpenFiles::current().budget(settings).segments;
    if disk.memory().is_some() {
        let names = disk.directory().list().map_err(|error| ServeError::from_store(directory, &error.into()))?;
        (initial_state, fresh_actor) = claim_for_memory(directory, &names, identity, fresh_actor)?;
        max_open_segments = usize::MAX;
    }
    let options = OpenOptions {
        fresh_actor,
        segment_bytes: u32::try_from(settings.storage.segment_bytes.0).unwrap_or(u32::MAX),
        durability: settings.storage.durability,
        reserve: reserve_of(settings),
        boot: platform().boot_id(),
        initial_state,
        codec: CodecOptions { compression, encryption, versions: NodeVersions::at(identity.layout.cluster_version) },
    };
    let opened = dunlin_store::open(disk, options).and_then(|opened| opened.renew_actor(fresh_actor));
    let opened = opened.map_err(|error| ServeError::from_store(directory, &error))?;
    opened.reader.set_max_open_segments(max_open_segments);
    log_recovery(&opened.recovered, settings);
    Ok(opened)
}

fn log_recovery(recovered: &Recovered, settings: &Settings) {
    match recovered.outcome {
        _ if settings.storage.durability == Durability::Memory => {
            let limit = settings.storage.max_memory_bytes.0;
            tracing::info!(actor = %recovered.actor, limit, "keeping keys and values in memory only");
        }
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
