//! Keeps the memory of the store within bounds.
//!
//! The *data* is what a full compaction would leave, and `storage.max_memory_bytes` limits it by refusing puts. The
//! *garbage* is the rest of the log. It starts compaction and then delays appends, so overwrites are not refused.

use dunlin_api::MemoryStatus;
use dunlin_core::node::NodeConfig;
use dunlin_host::process::log_throttle::LogThrottle;
use dunlin_host::settings::{Durability, Settings};
use dunlin_store::{DiskSpace, MemoryDisk};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A full store has this many segments, because space is reclaimed one sealed segment at a time.
const SEGMENTS: u64 = 64;

/// Every segment costs a checkpoint of all partitions, so smaller ones would slow down writes.
const MIN_SEGMENT_BYTES: u64 = 256 << 10;

/// The caches and the hints get at most the limit divided by these numbers.
const CACHE_DIVISOR: u64 = 16;
const HINT_DIVISOR: u64 = 4;

/// One expiry is scheduled per this many bytes of the limit, which takes a tenth of it. Every overwrite with a TTL adds
/// an entry, so their number does not follow the data.
const BYTES_PER_EXPIRY: u64 = 256;

/// A replica stores other nodes' puts until its data exceeds the limit by the limit divided by this.
const COPIES_DIVISOR: u64 = 16;

/// Compaction starts when the garbage reaches half of the data, or the limit divided by this.
const COMPACTION_DIVISOR: u64 = 10;

/// Compaction ignores this many segments of garbage, which may not be sealed yet.
const MIN_GARBAGE_SEGMENTS: u64 = 4;

/// Scales the settings that take memory to the limit, and disables those that only make sense on a disk. Changes
/// nothing in the other modes.
pub fn fit_settings(mut settings: Settings) -> Settings {
    let Settings { storage, repair, .. } = &mut settings;
    if storage.durability == Durability::Memory {
        let limit = storage.max_memory_bytes.0;
        storage.segment_bytes.0 = storage.segment_bytes.0.min((limit / SEGMENTS).max(MIN_SEGMENT_BYTES));
        storage.cache_bytes.0 = storage.cache_bytes.0.min(limit / CACHE_DIVISOR);
        repair.hint_bytes.0 = repair.hint_bytes.0.min(limit / HINT_DIVISOR);
        storage.scrub.0 = 0;
        storage.reserve_bytes.0 = 0;
    }
    settings
}

/// The memory use of a node's store, shared by the shards, the flusher and the compactor.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    disk: Arc<MemoryDisk>,
    limit: u64,
    segment_bytes: u64,
    /// The last [`dunlin_core::node::Node::stored_bytes`] of each shard.
    stored: Vec<AtomicU64>,
    /// Whether compaction has found nothing to reclaim, so that waiting for it is pointless.
    is_exhausted: AtomicBool,
    /// Set when compaction is needed, until the compactor has seen it.
    is_requested: Mutex<bool>,
    requested: Condvar,
    space: watch::Sender<DiskSpace>,
    full_log: Mutex<LogThrottle>,
}

/// One shard's connection to the budget.
#[derive(Debug, Clone)]
pub(crate) struct MemoryMeter {
    budget: Arc<MemoryBudget>,
    /// The size of the log at the last report.
    log_bytes: u64,
}

impl MemoryBudget {
    /// Creates the budget of a node with `shards` shards and the result of [`fit_settings`].
    pub(crate) fn new(disk: Arc<MemoryDisk>, settings: &Settings, shards: usize) -> Self {
        Self {
            disk,
            limit: settings.storage.max_memory_bytes.0,
            segment_bytes: settings.storage.segment_bytes.0,
            stored: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            is_exhausted: AtomicBool::new(false),
            is_requested: Mutex::new(false),
            requested: Condvar::new(),
            space: watch::Sender::default(),
            full_log: Mutex::default(),
        }
    }

    /// Returns a watch of which puts the node may accept.
    pub(crate) fn space(&self) -> watch::Receiver<DiskSpace> {
        self.space.subscribe()
    }

    /// Scales the parts of the core's configuration that take memory to the limit.
    pub(crate) fn fit_config(&self, config: NodeConfig) -> NodeConfig {
        let per_shard = self.limit / BYTES_PER_EXPIRY / self.stored.len().max(1) as u64;
        NodeConfig { max_scheduled_expiries: per_shard as usize, ..config }
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    fn status(&self) -> MemoryStatus {
        let stored: u64 = self.stored.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        MemoryStatus {
            data_bytes: stored + self.disk.other_bytes(),
            garbage_bytes: self.disk.segment_bytes().saturating_sub(stored),
            limit_bytes: self.limit,
        }
    }

    /// Returns the garbage at which compaction starts in a full store. Appends wait at 1.5 times that size. If compaction
    /// cannot help, puts are refused at three times that size.
    fn garbage_step(&self) -> u64 {
        (self.limit / COMPACTION_DIVISOR).max(MIN_GARBAGE_SEGMENTS * self.segment_bytes)
    }

    pub(crate) fn needs_compaction(&self) -> bool {
        let MemoryStatus { data_bytes, garbage_bytes, .. } = self.status();
        garbage_bytes > (data_bytes / 2).clamp(MIN_GARBAGE_SEGMENTS * self.segment_bytes, self.garbage_step())
    }

    /// Returns whether appends must wait for compaction, and requests it if so.
    pub(crate) fn must_delay_appends(&self) -> bool {
        let is_behind = self.status().garbage_bytes > self.garbage_step() / 2 * 3;
        if is_behind {
            self.request_compaction();
        }
        is_behind && !self.is_exhausted.load(Ordering::Relaxed)
    }

    fn request_compaction(&self) {
        *self.is_requested.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.requested.notify_one();
    }

    /// Blocks until compaction is requested or `timeout` has passed. Returns whether it was requested.
    pub(crate) fn await_request(&self, timeout: Duration) -> bool {
        let is_requested = self.is_requested.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.requested.wait_timeout_while(is_requested, timeout, |is_requested| !*is_requested);
        std::mem::take(&mut *waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Runs `compact` until the garbage is small, or until it returns false because it has reclaimed nothing.
    pub(crate) fn reclaim<E>(&self, mut compact: impl FnMut() -> Result<bool, E>) -> Result<(), E> {
        self.is_exhausted.store(false, Ordering::Relaxed);
        while self.needs_compaction() && compact()? {}
        self.is_exhausted.store(self.needs_compaction(), Ordering::Relaxed);
        Ok(())
    }

    fn space_at(&self, MemoryStatus { data_bytes, garbage_bytes, .. }: MemoryStatus) -> DiskSpace {
        // One large record can exceed the bound on garbage for as long as its segment is not sealed.
        let is_stuck = self.is_exhausted.load(Ordering::Relaxed)
            && data_bytes + garbage_bytes > self.limit + 3 * self.garbage_step();
        if data_bytes >= self.limit + self.limit / COPIES_DIVISOR || is_stuck {
            DiskSpace::ReserveOnly
        } else if data_bytes >= self.limit {
            DiskSpace::CopiesOnly
        } else {
            DiskSpace::Available
        }
    }

    fn report(&self, shard: usize, stored_bytes: u64) {
        if let Some(stored) = self.stored.get(shard) {
            stored.store(stored_bytes, Ordering::Relaxed);
        }
        if self.needs_compaction() {
            self.request_compaction();
        }
        let has_changed = self.space.send_if_modified(|space| {
            let now = self.space_at(self.status());
            std::mem::replace(space, now) != now
        });
        if has_changed
            && *self.space.borrow() != DiskSpace::Available
            && self.full_log.lock().unwrap_or_else(PoisonError::into_inner).allows(Instant::now())
        {
            tracing::error!(limit = self.limit, "the data has reached storage.max_memory_bytes; refusing puts");
        }
    }
}

impl MemoryMeter {
    pub(crate) fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, log_bytes: 0 }
    }

    /// Returns whether the log has changed so much that the shard must report now. A timer would let fast clients
    /// exceed the limit by far.
    pub(crate) fn is_due(&self) -> bool {
        self.budget.disk.segment_bytes().abs_diff(self.log_bytes) >= self.budget.segment_bytes / 4
    }

    /// Records the size of the shard's data, and updates [`MemoryBudget::space`].
    pub(crate) fn report(&mut self, shard: usize, stored_bytes: u64) {
        self.log_bytes = self.budget.disk.segment_bytes();
        self.budget.report(shard, stored_bytes);
    }

    pub(crate) fn status(&self) -> MemoryStatus {
        self.budget.status()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_host::settings::Sources;
    use dunlin_store::{Disk, FileName};

    const MIB: u64 = 1 << 20;

    /// Returns a budget of 20 MiB for two shards, whose log has `log_mib` MiB.
    fn budget(log_mib: u64) -> MemoryBudget {
        let flags = [("storage-durability", "memory"), ("storage-max-memory-bytes", "20MiB")];
        let flags = flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into();
        let (settings, disk) =
            (fit_settings(Sources { flags, ..Sources::default() }.read().unwrap()), MemoryDisk::default());
        let segment = disk.create(&FileName("segment-00000001.log".into())).unwrap();
        disk.write_at(&segment, log_mib * MIB - 1, &[1]).unwrap();
        MemoryBudget::new(Arc::new(disk), &settings, 2)
    }

    #[test]
    fn puts_stop_at_the_limit_and_copies_slightly_above() {
        let budget = budget(22);
        budget.report(0, 10 * MIB);
        let spaces = [9, 10, 12, 9].map(|mib| {
            budget.report(1, mib * MIB);
            *budget.space().borrow()
        });
        assert_eq!(spaces, [DiskSpace::Available, DiskSpace::CopiesOnly, DiskSpace::ReserveOnly, DiskSpace::Available]);
    }

    #[test]
    fn garbage_starts_compaction_and_then_delays_appends() {
        for (stored_mib, expected) in [(11, (false, false)), (9, (true, false)), (7, (true, true))] {
            let budget = budget(12);
            budget.report(0, stored_mib * MIB);
            assert_eq!((budget.await_request(Duration::ZERO), budget.must_delay_appends()), expected, "{stored_mib}");
        }
    }

    #[test]
    fn garbage_that_cannot_be_reclaimed_refuses_puts_instead_of_delaying_deletes() {
        let budget = budget(27);
        budget.report(0, MIB);
        assert_eq!((budget.must_delay_appends(), *budget.space().borrow()), (true, DiskSpace::Available));
        budget.reclaim(|| Ok::<_, ()>(false)).unwrap();
        budget.report(0, MIB);
        assert_eq!((budget.must_delay_appends(), *budget.space().borrow()), (false, DiskSpace::ReserveOnly));
    }
}
