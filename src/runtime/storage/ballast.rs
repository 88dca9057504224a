//! A file that occupies part of the reserve, so that other programs cannot take it.

use dunlin_host::data_dir::disk::RealDisk;
use dunlin_store::{Disk, FileName, Reserve};

/// The ballast is created once the free space is below this many reserves. Until then it would only waste space.
const CREATE_BELOW_RESERVES: u64 = 16;

/// With less free space than this, the node cannot save its metadata files.
pub(super) const MIN_FREE_BYTES: u64 = 1 << 20;

pub(crate) fn name() -> FileName {
    FileName("reserved-space".into())
}

/// Returns the size of the ballast in bytes, or 0 if there is none.
pub(super) fn bytes(directory: &RealDisk) -> u64 {
    std::fs::metadata(directory.path().join(name().0)).map_or(0, |metadata| metadata.len())
}

/// Returns whether a disk with `free` bytes should have a ballast. It needs none while the node is using its reserve.
pub(super) fn is_wanted(reserve: Reserve, free: u64) -> bool {
    (reserve.bytes() + MIN_FREE_BYTES..CREATE_BELOW_RESERVES * reserve.bytes()).contains(&free)
}

pub(super) fn create(directory: &RealDisk, reserve: Reserve) {
    let file = directory.create(&name()).or_else(|_| Disk::open(directory, &name()));
    if let Err(error) = file.and_then(|file| directory.allocate(&file, reserve.recovery_bytes())) {
        tracing::debug!(%error, "cannot create the ballast file");
    }
}

/// Deletes the ballast. Returns `false` if there was none.
pub(super) fn release(directory: &RealDisk) -> bool {
    let is_released = directory.remove(&name()).is_ok();
    if is_released {
        tracing::warn!("the disk is full; deleted the ballast file to make space for deletes and compaction");
    }
    is_released
}
