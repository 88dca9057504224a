//! An in-memory disk that loses unsynced changes in a crash and supports fault injection.
//!
//! It provides only the guarantees of [`Disk`]: a file's contents are durable after `sync`, and its name after
//! `sync_dir`. Until then, a crash may keep, drop or tear each write sector by sector, and keep or drop each directory
//! change, in any combination.

mod change;

use change::{DataChange, NameChange, survives};
use dunlin_model::base::Random;
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::Xxh3;

pub use change::{CrashOutcome, SECTOR_BYTES};

/// The default size of the simulated file system.
const DEFAULT_CAPACITY_BYTES: u64 = 1 << 40;

/// A simulated data directory. It can be shared between threads.
#[derive(Debug)]
pub struct SimDisk {
    state: Mutex<State>,
}

/// A handle to an open file. It becomes invalid when the process that opened it exits or crashes.
#[derive(Debug, Clone)]
pub struct SimFile {
    inode: u64,
    name: String,
    epoch: u64,
}

/// A recorded call that modifies the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Creates a file.
    Create(String),
    /// Extends a file to the given length.
    Allocate(String, u64),
    /// Writes to a file, with the offset and the number of bytes.
    Write(String, u64, usize),
    /// Syncs a file.
    Sync(String),
    /// Removes a file.
    Remove(String),
    /// Renames a file from the first name to the second.
    Rename(String, String),
    /// Syncs the directory.
    SyncDirectory,
}

#[derive(Debug, Clone, Default)]
struct State {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<NameChange>,
    next_inode: u64,
    epoch: u64,
    locked: bool,
    capacity: u64,
    faults: Faults,
    recording: Option<Vec<Operation>>,
}

/// A file: its contents in the page cache, its durable contents, and the unsynced changes between the two.
#[derive(Debug, Clone, Default)]
struct Inode {
    cached: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<DataChange>,
}

#[derive(Debug, Clone, Default)]
struct Faults {
    /// The number of modifying calls that still succeed before the power fails.
    calls_until_power_loss: Option<u64>,
    /// The first call that failed because of the power loss.
    interrupted_call: Option<Operation>,
    failing_syncs: BTreeSet<u64>,
    failing_writes: BTreeSet<u64>,
    failing_directory_calls: BTreeSet<u64>,
    unreadable: BTreeSet<(u64, usize)>,
    syncs: u64,
    writes: u64,
    directory_calls: u64,
}

impl Operation {
    /// Returns the call and the file name if this is a directory operation that can be made to fail. Removals are
    /// excluded because the store ignores their errors.
    fn as_directory_call(&self) -> Option<(&'static str, &str)> {
        match self {
            Operation::Create(name) => Some(("create", name)),
            Operation::Rename(name, _) => Some(("rename", name)),
            Operation::SyncDirectory => Some(("sync", "")),
            Operation::Allocate(..) | Operation::Write(..) | Operation::Sync(_) | Operation::Remove(_) => None,
        }
    }
}

impl Faults {
    fn next_directory_call_fails(&mut self) -> bool {
        self.directory_calls += 1;
        self.failing_directory_calls.remove(&(self.directory_calls - 1))
    }
}

impl Default for SimDisk {
    /// Creates an empty directory.
    fn default() -> Self {
        SimDisk { state: Mutex::new(State { capacity: DEFAULT_CAPACITY_BYTES, ..State::default() }) }
    }
}

impl SimDisk {
    /// Returns an independent copy that includes the unsynced changes, so that several crashes can start from one
    /// state.
    pub fn snapshot(&self) -> SimDisk {
        SimDisk { state: Mutex::new(self.lock_state().clone()) }
    }

    /// Returns a copy of all files in a new directory, as if an operator had copied and synced them.
    pub fn copied(&self) -> SimDisk {
        let copy = self.snapshot();
        {
            let mut state = copy.lock_state();
            state.sync_everything();
            state.end_process();
        }
        copy
    }

    /// Simulates a power loss: ends the process and gives each unsynced change a random outcome. One crash in three
    /// keeps all changes or none, because these cases are the most common in practice.
    pub fn crash(&self, random: &mut Random) {
        let style = random.below(6);
        self.crash_with(|_| match style {
            0 => CrashOutcome::Kept,
            1 => CrashOutcome::Dropped,
            _ => match random.below(3) {
                0 => CrashOutcome::Kept,
                1 => CrashOutcome::Dropped,
                _ => CrashOutcome::Torn(random.u64()),
            },
        });
    }

    /// Simulates a power loss in which `outcome` decides the outcome of each unsynced change, by index.
    pub fn crash_with(&self, outcome: impl FnMut(usize) -> CrashOutcome) {
        let mut state = self.lock_state();
        state.apply_crash(outcome);
        state.end_process();
    }

    /// Returns the number of unsynced changes.
    pub fn unsynced(&self) -> usize {
        let state = self.lock_state();
        state.unsynced_names.len() + state.inodes.values().map(|inode| inode.unsynced.len()).sum::<usize>()
    }

    /// Ends the process without a power loss. Unsynced changes stay in the page cache.
    pub fn end_process(&self) {
        self.lock_state().end_process();
    }

    /// Replaces the directory with an empty one.
    pub fn wipe(&self) {
        let mut state = self.lock_state();
        let epoch = state.epoch + 1;
        let capacity = state.capacity;
        *state = State { capacity, epoch, ..State::default() };
    }

    /// Cuts the power after `calls` more modifying calls. All later modifying calls fail and have no effect.
    pub fn cut_power_after(&self, calls: u64) {
        let mut state = self.lock_state();
        state.faults.calls_until_power_loss = Some(calls);
        state.faults.interrupted_call = None;
    }

    /// Returns the number of modifying calls that will still succeed, if a power loss is scheduled.
    pub fn calls_until_power_loss(&self) -> Option<u64> {
        self.lock_state().faults.calls_until_power_loss
    }

    /// Returns whether a call has failed because of a power loss and the process has not ended yet.
    pub fn is_powered_off(&self) -> bool {
        let state = self.lock_state();
        state.faults.calls_until_power_loss == Some(0) && state.faults.interrupted_call.is_some()
    }

    /// Returns the first call that failed because of a power loss.
    pub fn interrupted_call(&self) -> Option<Operation> {
        self.lock_state().faults.interrupted_call.clone()
    }

    /// Returns a hash of all file names and contents, as a process would read them.
    pub fn digest(&self) -> u64 {
        let state = self.lock_state();
        let mut hasher = Xxh3::new();
        for (name, inode) in &state.names {
            let bytes = state.inodes.get(inode).map(|inode| inode.cached.as_slice()).unwrap_or_default();
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        }
        hasher.digest()
    }

    /// Fails the `nth` file sync from now, where 0 is the next one. The unsynced data stays readable but never becomes
    /// durable, as on Linux, which marks the pages clean.
    pub fn fail_sync(&self, nth: u64) {
        let mut state = self.lock_state();
        let at = state.faults.syncs + nth;
        state.faults.failing_syncs.insert(at);
    }

    /// Fails the `nth` create, rename or directory sync from now. After a failed directory sync, the changes stay
    /// visible but never become durable.
    pub fn fail_directory_call(&self, nth: u64) {
        let mut state = self.lock_state();
        let at = state.faults.directory_calls + nth;
        state.faults.failing_directory_calls.insert(at);
    }

    /// Returns whether an injected failure of a sync, write or directory operation has yet to occur.
    pub fn has_pending_faults(&self) -> bool {
        let faults = &self.lock_state().faults;
        [&faults.failing_syncs, &faults.failing_writes, &faults.failing_directory_calls]
            .iter()
            .any(|calls| !calls.is_empty())
    }

    /// Cancels the pending failures of syncs, writes and directory operations.
    pub fn clear_pending_faults(&self) {
        let mut state = self.lock_state();
        state.faults.failing_syncs.clear();
        state.faults.failing_writes.clear();
        state.faults.failing_directory_calls.clear();
    }

    /// Fails the `nth` write from now after half of its bytes.
    pub fn fail_write(&self, nth: u64) {
        let mut state = self.lock_state();
        let at = state.faults.writes + nth;
        state.faults.failing_writes.insert(at);
    }

    /// Sets the size of the file system. Writes and allocations that exceed it fail.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock_state().capacity = bytes;
    }

    /// Returns the total size of all files in bytes.
    pub fn used(&self) -> u64 {
        self.lock_state().used()
    }

    /// Fails all later reads of the sector that contains `offset`.
    pub fn make_unreadable(&self, name: &str, offset: usize) {
        let mut state = self.lock_state();
        if let Some(inode) = state.names.get(name).copied() {
            state.faults.unreadable.insert((inode, offset / SECTOR_BYTES));
        }
    }

    /// Makes all sectors readable again.
    pub fn clear_read_errors(&self) {
        self.lock_state().faults.unreadable.clear();
    }

    /// Flips one stored bit. Returns `false` if the file or the offset does not exist.
    pub fn flip_bit(&self, name: &str, offset: usize, bit: u8) -> bool {
        self.tamper(name, |bytes| bytes.get_mut(offset).map(|byte| *byte ^= 1 << (bit % 8)).is_some())
    }

    /// Overwrites stored bytes, like a misdirected write. Returns `false` if the file or the range does not exist.
    pub fn overwrite(&self, name: &str, offset: usize, with: &[u8]) -> bool {
        self.tamper(name, |bytes| {
            let range = bytes.get_mut(offset..offset + with.len());
            range.map(|range| range.copy_from_slice(with)).is_some()
        })
    }

    /// Removes a file durably. All other directory changes become durable as well.
    pub fn lose_file(&self, name: &str) {
        let mut state = self.lock_state();
        let changes = std::mem::take(&mut state.unsynced_names);
        changes.into_iter().for_each(|change| change.apply(&mut state.durable_names));
        state.names.remove(name);
        state.durable_names.remove(name);
    }

    /// Returns the contents of a file as a process would read them.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock_state();
        state.names.get(name).and_then(|inode| state.inodes.get(inode)).map(|inode| inode.cached.clone())
    }

    /// Returns the names of all files.
    pub fn file_names(&self) -> Vec<String> {
        self.lock_state().names.keys().cloned().collect()
    }

    /// Starts to record modifying calls.
    pub fn record(&self) {
        self.lock_state().recording = Some(Vec::new());
    }

    /// Returns the modifying calls since [`SimDisk::record`].
    pub fn recorded(&self) -> Vec<Operation> {
        self.lock_state().recording.clone().unwrap_or_default()
    }

    fn tamper(&self, name: &str, mut change: impl FnMut(&mut Vec<u8>) -> bool) -> bool {
        let mut state = self.lock_state();
        let Some(inode) = state.names.get(name).copied() else { return false };
        let Some(inode) = state.inodes.get_mut(&inode) else { return false };
        change(&mut inode.durable);
        change(&mut inode.cached)
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn end_process(&mut self) {
        self.epoch += 1;
        self.locked = false;
        self.faults.calls_until_power_loss = None;
        // Unlinked files disappear when their last handle is closed.
        let named: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        let in_flight: BTreeSet<u64> = self.unsynced_names.iter().filter_map(NameChange::inode).collect();
        self.inodes.retain(|inode, _| named.contains(inode) || in_flight.contains(inode));
    }

    /// Applies or discards each unsynced change, and drops the page cache.
    fn apply_crash(&mut self, mut outcome: impl FnMut(usize) -> CrashOutcome) {
        let mut number = 0;
        for change in std::mem::take(&mut self.unsynced_names) {
            if survives(outcome(number)) {
                change.apply(&mut self.durable_names);
            }
            number += 1;
        }
        self.names = self.durable_names.clone();
        for inode in self.inodes.values_mut() {
            for change in std::mem::take(&mut inode.unsynced) {
                change.apply_after_crash(&mut inode.durable, outcome(number));
                number += 1;
            }
            // Most files are unchanged, and comparing is cheaper than copying.
            if inode.cached != inode.durable {
                inode.cached.clone_from(&inode.durable);
            }
        }
    }

    fn sync_everything(&mut self) {
        self.unsynced_names.clear();
        self.durable_names = self.names.clone();
        for inode in self.inodes.values_mut() {
            inode.unsynced.clear();
            inode.durable = inode.cached.clone();
        }
    }

    fn used(&self) -> u64 {
        self.names.values().filter_map(|inode| self.inodes.get(inode)).map(|inode| inode.cached.len() as u64).sum()
    }

    /// Returns the current name of a file, which may have been renamed since it was opened.
    fn name_of(&self, file: &SimFile) -> String {
        let named = self.names.iter().find(|(_, inode)| **inode == file.inode);
        named.map_or_else(|| file.name.clone(), |(name, _)| name.clone())
    }

    /// Records a modifying call, and fails it if a power loss or a directory fault is due.
    fn begin_call(&mut self, operation: Operation) -> Result<(), DiskError> {
        if let Some(left) = &mut self.faults.calls_until_power_loss {
            if *left == 0 {
                self.faults.interrupted_call.get_or_insert(operation);
                return Err(failure(DiskErrorKind::Failed, "power", "", "power loss"));
            }
            *left -= 1;
        }
        let fails = match operation.as_directory_call() {
            Some(call) if self.faults.next_directory_call_fails() => Some(call),
            _ => None,
        };
        let failed = fails.map(|(call, file)| failure(DiskErrorKind::Failed, call, file, "input/output error"));
        if let Some(recording) = &mut self.recording {
            recording.push(operation);
        }
        failed.map_or(Ok(()), Err)
    }

    fn rename(&mut self, change: NameChange) {
        change.clone().apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    fn inode(&mut self, file: &SimFile, operation: &'static str) -> Result<&mut Inode, DiskError> {
        if file.epoch != self.epoch {
            return Err(failure(
                DiskErrorKind::Failed,
                operation,
                &file.name,
                "handle belongs to a process that has exited",
            ));
        }
        let missing = || failure(DiskErrorKind::Failed, operation, &file.name, "no such inode");
        self.inodes.get_mut(&file.inode).ok_or_else(missing)
    }

    /// Fails if the file system has no space to extend `file` to `length` bytes.
    fn fits(&mut self, file: &SimFile, length: usize, operation: &'static str) -> Result<(), DiskError> {
        let now = self.inode(file, operation)?.cached.len();
        let more = length.saturating_sub(now) as u64;
        if more > 0 && self.used() + more > self.capacity {
            return Err(failure(DiskErrorKind::Full, operation, &file.name, "no space left on device"));
        }
        Ok(())
    }
}

fn failure(kind: DiskErrorKind, operation: &'static str, file: &str, detail: &str) -> DiskError {
    DiskError { kind, operation, file: file.to_owned(), detail: detail.to_owned() }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn create(&self, name: &FileName) -> Result<SimFile, DiskError> {
        let mut state = self.lock_state();
        if state.names.contains_key(&name.0) {
            return Err(failure(DiskErrorKind::Failed, "create", &name.0, "file exists"));
        }
        state.begin_call(Operation::Create(name.0.clone()))?;
        let inode = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(inode, Inode::default());
        state.rename(NameChange::Link(name.0.clone(), inode));
        Ok(SimFile { inode, name: name.0.clone(), epoch: state.epoch })
    }

    fn open(&self, name: &FileName) -> Result<SimFile, DiskError> {
        let state = self.lock_state();
        let inode = state.names.get(&name.0).copied();
        let inode = inode.ok_or_else(|| failure(DiskErrorKind::NotFound, "open", &name.0, "no such file"))?;
        Ok(SimFile { inode, name: name.0.clone(), epoch: state.epoch })
    }

    fn allocate(&self, file: &SimFile, length: u64) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        let name = state.name_of(file);
        state.begin_call(Operation::Allocate(name, length))?;
        let length = length as usize;
        state.fits(file, length, "allocate")?;
        let inode = state.inode(file, "allocate")?;
        DataChange::Length(length).apply(&mut inode.cached);
        inode.unsynced.push(DataChange::Length(length));
        Ok(())
    }

    fn write_at(&self, file: &SimFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        let name = state.name_of(file);
        state.begin_call(Operation::Write(name, offset, bytes.len()))?;
        state.fits(file, offset as usize + bytes.len(), "write")?;
        let number = state.faults.writes;
        state.faults.writes += 1;
        let fails = state.faults.failing_writes.remove(&number);
        let written = if fails { bytes.get(..bytes.len() / 2).unwrap_or_default() } else { bytes };
        let inode = state.inode(file, "write")?;
        let change = DataChange::Bytes(offset as usize, written.to_vec());
        change.apply(&mut inode.cached);
        inode.unsynced.push(change);
        if fails {
            return Err(failure(DiskErrorKind::Failed, "write", &file.name, "input/output error"));
        }
        Ok(())
    }

    fn read_at(&self, file: &SimFile, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let mut state = self.lock_state();
        let end = (offset as usize).saturating_add(length).min(state.inode(file, "read")?.cached.len());
        let start = (offset as usize).min(end);
        let sectors = start / SECTOR_BYTES..=end.saturating_sub(1) / SECTOR_BYTES;
        let bad = state.faults.unreadable.range((file.inode, 0)..=(file.inode, usize::MAX));
        if end > start && bad.into_iter().any(|(_, sector)| sectors.contains(sector)) {
            return Err(failure(DiskErrorKind::Failed, "read", &file.name, "input/output error"));
        }
        Ok(state.inode(file, "read")?.cached.get(start..end).unwrap_or_default().to_vec())
    }

    fn sync(&self, file: &SimFile) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        let name = state.name_of(file);
        state.begin_call(Operation::Sync(name))?;
        let number = state.faults.syncs;
        state.faults.syncs += 1;
        let fails = state.faults.failing_syncs.remove(&number);
        let inode = state.inode(file, "sync")?;
        let changes = std::mem::take(&mut inode.unsynced);
        if fails {
            return Err(failure(DiskErrorKind::Failed, "sync", &file.name, "input/output error"));
        }
        changes.iter().for_each(|change| change.apply(&mut inode.durable));
        Ok(())
    }

    fn len(&self, file: &SimFile) -> Result<u64, DiskError> {
        Ok(self.lock_state().inode(file, "len")?.cached.len() as u64)
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        Ok(self.lock_state().names.keys().cloned().map(FileName).collect())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        if !state.names.contains_key(&name.0) {
            return Err(failure(DiskErrorKind::NotFound, "remove", &name.0, "no such file"));
        }
        state.begin_call(Operation::Remove(name.0.clone()))?;
        state.rename(NameChange::Unlink(name.0.clone()));
        Ok(())
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        let inode = state.names.get(&from.0).copied();
        let inode = inode.ok_or_else(|| failure(DiskErrorKind::NotFound, "rename", &from.0, "no such file"))?;
        state.begin_call(Operation::Rename(from.0.clone(), to.0.clone()))?;
        state.rename(NameChange::Rename(from.0.clone(), to.0.clone(), inode));
        Ok(())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        let synced = state.begin_call(Operation::SyncDirectory);
        if synced.as_ref().is_err_and(|error| error.operation == "power") {
            return synced;
        }
        let changes = std::mem::take(&mut state.unsynced_names);
        synced.map(|()| changes.into_iter().for_each(|change| change.apply(&mut state.durable_names)))
    }

    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        let state = self.lock_state();
        Ok((state.capacity.saturating_sub(state.used()), state.capacity))
    }

    fn lock(&self) -> Result<(), DiskError> {
        let mut state = self.lock_state();
        if state.locked {
            return Err(failure(DiskErrorKind::Locked, "lock", "", "locked by another process"));
        }
        state.locked = true;
        Ok(())
    }
}
