//! Information about this process and machine. This is the only place where the runtime reads `/proc`.

use procfs::process::Process;

/// Returns a number that changes when the machine reboots, or a constant if the system does not provide one.
pub(crate) fn boot_id() -> u64 {
    let id = procfs::sys::kernel::random::boot_id().unwrap_or_default();
    xxhash_rust::xxh3::xxh3_64(id.as_bytes())
}

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    Some(Process::myself().ok()?.status().ok()?.vmrss? * 1024)
}

/// Returns the number of file descriptors that this process has open.
pub(crate) fn open_descriptors() -> Option<u64> {
    Some(Process::myself().ok()?.fd_count().ok()? as u64)
}
