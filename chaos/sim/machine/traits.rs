//! The interface between the simulator and the system under test.
//!
//! Besides the real core and store, a toy store implements these traits, so that the checkers can be tested against a
//! correct store and against stores with known bugs.

use super::stored_states::StoredState;
use crate::checkers::ReplicaState;
use dunlin_core::control::View;
use dunlin_core::node::{Effect, Input, NodeConfig};
use dunlin_model::base::{Key, NodeId, NodeVersions, Now, Random, Time};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::ring::PartitionId;
use dunlin_store::{DiskSpace, Durability, KeyPage, KeyQuery, Record, RecordLocation, RotationReason, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Creates the machine of one node.
pub type Build<'a> = &'a dyn Fn(NodeId, &mut Random) -> Box<dyn Machine>;

/// A machine with one disk, which outlives the processes that run on it.
pub trait Machine {
    /// Opens the store and starts a process. Returns `None` if recovery fails.
    fn boot(&mut self, boot: &BootOptions) -> Option<Box<dyn Process>>;
    /// Simulates a power loss: each unsynced change is kept, dropped or torn.
    fn crash(&mut self, random: &mut Random);
    /// Ends the process without a power loss. Unsynced changes stay in the page cache.
    fn end_process(&mut self);
    /// Replaces the disk with an empty one.
    fn wipe(&mut self);
    /// Backs up the disk, whether a process is running or not. Returns `false` if the backup fails.
    fn back_up(&mut self) -> bool {
        false
    }
    /// Returns whether a backup exists.
    fn has_backup(&self) -> bool {
        false
    }
    /// Replaces the disk with its last backup. Returns `false` if there is none.
    fn restore(&mut self) -> bool {
        false
    }
    /// Takes a snapshot of the disk, as a file system or a hypervisor would. Returns `false` if that is not supported.
    fn take_snapshot(&mut self) -> bool {
        false
    }
    /// Reverts the disk to its last snapshot.
    fn roll_back(&mut self) {}
    /// Corrupts a random file of a stopped machine. Returns `false` if nothing was corrupted.
    fn corrupt(&mut self, random: &mut Random) -> bool;
    /// Corrupts segments that have a key file, or their key files, even while a process is running. Returns the segment
    /// numbers.
    fn corrupt_sealed(&mut self, _random: &mut Random) -> Vec<u32> {
        Vec::new()
    }
    /// Makes the next recovery verify every record.
    fn verify_on_next_open(&mut self) {}
    /// Returns the durable states of a key, including hints, or `None` if they are unknown. `clock` is the partition's
    /// clock in the running process.
    fn stored_states(&self, _partition: PartitionId, _key: &Key, _clock: DotSet) -> Option<Vec<StoredState>> {
        None
    }
    /// Resizes the disk so that `writable_bytes` are free beyond the reserve. `None` makes it unlimited.
    fn limit_space(&mut self, _writable_bytes: Option<u64>) {}

    /// Returns the current disk faults.
    fn faults(&self) -> DiskFaults;

    /// Replaces the disk faults.
    fn set_faults(&mut self, faults: DiskFaults);
    /// Returns whether an injected failure has yet to occur.
    fn arming(&self) -> Arming {
        Arming::Safe
    }
    /// Returns whether the power has failed during a disk call and the process has not exited yet.
    fn is_powered_off(&self) -> bool {
        false
    }
    /// Cancels the injected failures that have not occurred yet.
    fn clear_pending_faults(&mut self) {}
}

/// The parameters of a new process.
#[derive(Debug, Clone)]
pub struct BootOptions {
    /// The id of the node.
    pub node: NodeId,
    /// A random number that identifies the process.
    pub boot_id: u64,
    /// The random part of the new actor.
    pub actor: u64,
    /// The number of shards.
    pub shards: usize,
    /// The seed of the core's random number generator.
    pub seed: u64,
    /// The initial view of the cluster.
    pub view: Arc<View>,
    /// The state in which a store on an empty disk starts.
    pub empty_disk: EmptyDisk,
    /// The configuration of the core.
    pub config: NodeConfig,
    /// The size of a log segment in bytes.
    pub segment_bytes: u32,
    /// Whether appends wait for fsync.
    pub durability: Durability,
    /// The range of the node's binary, and the cluster version in its layouts.
    pub versions: NodeVersions,
}

/// The state in which a store on an empty disk starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmptyDisk {
    /// The cluster is new, so no data can be missing.
    Complete,
    /// The node joins later or has lost its disk, so it must copy data from other replicas.
    Bootstrapping,
}

/// Whether an injected failure of a sync or a directory operation is pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arming {
    /// No failure is pending.
    Safe,
    /// A failure is pending. The disk counts as lost when it occurs.
    Armed,
}

/// The faults of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct DiskFaults {
    /// The disk has no free space.
    pub full: bool,
    /// Fraction of the reads that fail, from 0 to 1.
    pub read_errors: f64,
    /// The number of modifying calls that succeed before the power fails.
    pub calls_until_power_loss: Option<u64>,
    /// The number of file syncs that succeed before one fails. `None` leaves a pending failure unchanged.
    pub failing_sync: Option<u64>,
    /// Like `failing_sync`, for creates, renames and directory syncs.
    pub failing_directory_call: Option<u64>,
}

/// A running node: the core and its log.
pub trait Process {
    /// Passes an input to the core. See `Node::handle`.
    fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>);
    /// Returns the time at which the core needs its next tick.
    fn deadline(&self) -> Time;
    /// Appends a batch of records to the log. See `Log::append`.
    fn append(&mut self, records: &[Record]) -> AppendResult;
    /// Switches the log to a new actor. See `Log::rotate_actor`.
    fn rotate_actor(&mut self, _actor: Actor) -> RotationResult {
        RotationResult::Poisoned
    }
    /// Saves the change log as in a clean shutdown, and returns whether there was one. The process must exit next.
    fn save_change_log(&mut self) -> bool {
        false
    }
    /// Returns the current actor of the log.
    fn actor(&self) -> Actor {
        Actor(0)
    }
    /// Returns the sequence number of the last record in the log.
    fn last_sequence(&self) -> u64 {
        0
    }
    /// Runs one bounded step of compaction or of a log job. `seed` is a new random number for each call.
    fn maintain(&mut self, _seed: u64) -> JobStep {
        JobStep::Idle
    }
    /// Runs one bounded step of the scrubber.
    fn scrub(&mut self) -> JobStep {
        JobStep::Idle
    }
    /// Returns whether `segment` is sealed, so that scrub rounds visit it.
    fn is_sealed(&self, _segment: u32) -> bool {
        false
    }
    /// Returns the number of completed scrub rounds.
    fn scrub_rounds(&self) -> u64 {
        0
    }
    /// Returns the reason why recovery switched to a new actor, if it did.
    fn rotation_reason(&self) -> Option<RotationReason> {
        None
    }
    /// Returns whether recovery reset all clocks.
    fn was_reset(&self) -> bool {
        false
    }
    /// Returns whether the store has quarantined an unreadable segment.
    fn has_quarantined_segment(&self) -> bool {
        false
    }
    /// Reads a record. Returns `None` on any error.
    fn read(&mut self, location: RecordLocation) -> Option<Record>;
    /// Lists one page of the keys in `partitions`. Returns `None` on any error.
    fn list(&mut self, _query: &KeyQuery, _partitions: &[PartitionId]) -> Option<KeyPage> {
        None
    }
    /// Takes the dots that recovery found in each partition. They include unsynced writes that survived a crash.
    fn take_recovered(&mut self) -> Vec<(PartitionId, DotSet)> {
        Vec::new()
    }
    /// Returns whether the free disk space is above the reserve.
    fn space(&mut self) -> DiskSpace {
        DiskSpace::Available
    }
    /// Returns the number of hints for `targets`.
    fn hints(&mut self, targets: &BTreeSet<NodeId>) -> usize;
    /// Returns a summary of the replica of `partition`, if the node has one.
    fn replica_state(&self, partition: PartitionId) -> Option<ReplicaState>;
    /// Returns the durable clock of a partition.
    fn clock(&self, _partition: PartitionId) -> DotSet {
        DotSet::EMPTY
    }
    /// Returns whether the node considers its disk stalled.
    fn is_disk_stalled(&mut self) -> bool {
        false
    }

    /// Returns whether the node votes on the strong keys of all its partitions.
    fn has_all_votes(&self) -> bool {
        true
    }
    /// Returns whether no partition is bootstrapping or lacks a vote.
    fn is_complete(&mut self) -> bool;
}

/// The result of one step of a background job. The strings name the step in the trace and the counters.
#[derive(Debug)]
pub enum JobStep {
    /// The job does not run on this machine.
    Idle,
    /// The step is done, and more steps follow.
    Progress(&'static str),
    /// Like `Progress`, with an input that must be passed to the core.
    Notify(&'static str, Box<Input>),
    /// The compaction or the scrub round has ended.
    Finished(&'static str),
    /// Only recovery can repair the corruption that was found, so the process must restart.
    NeedsRestart(&'static str),
    /// The log has failed, and the process must exit.
    Poisoned,
}

impl JobStep {
    /// Returns the name of the step for the trace and the counters.
    pub(crate) fn label(&self) -> Option<&'static str> {
        match self {
            JobStep::Finished(label) | JobStep::NeedsRestart(label) => Some(label),
            _ => self.unfinished(),
        }
    }

    /// Returns the name of the step if more steps follow.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match self {
            JobStep::Progress(step) | JobStep::Notify(step, _) => Some(step),
            JobStep::Idle | JobStep::Finished(_) | JobStep::NeedsRestart(_) | JobStep::Poisoned => None,
        }
    }
}

/// The result of an actor rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationResult {
    /// The log now uses this actor.
    Rotated(Actor),
    /// The disk is full, and the actor is unchanged.
    Full,
    /// The log has failed, and the process must exit.
    Poisoned,
}

/// The result of appending a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendResult {
    /// The batch is durable. Holds the location and sequence number of each record, in order.
    Durable(Vec<(RecordLocation, Sequence)>),
    /// The disk is full, and no record was appended. Later batches may succeed.
    Full,
    /// The log has failed, and the process must exit.
    Poisoned,
}
