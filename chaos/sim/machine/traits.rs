//! What the world needs of a machine and of the process on it.
//!
//! The world drives [`Process`] and [`Machine`] alone. `dunlin.rs` is the one implementation that
//! matters; the tests have a toy, so that the harness itself can be tested against a store known to be
//! right, and against stores known to be wrong.

use crate::checkers::ReplicaState;
use dunlin_core::base::{Key, NodeId, Now, Random, Time};
use dunlin_core::causal::{Actor, DotSet, Outline};
use dunlin_core::node::{DiskSpace, Effect, Input, NodeConfig, View};
use dunlin_core::ring::PartitionId;
use dunlin_core::store::{Durability, KeyPage, KeyQuery, Record, RecordLocation, RotationReason, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Creates the machine of one node.
pub type Build<'a> = &'a dyn Fn(NodeId, &mut Random) -> Box<dyn Machine>;

/// A machine: its disk outlives its processes.
pub trait Machine {
    /// Opens the disk and starts a process on it; none if the disk refuses, which stops the machine.
    fn boot(&mut self, boot: &BootOptions) -> Option<Box<dyn Process>>;
    /// The power is cut: what was not synced is kept, dropped or torn.
    fn crash(&mut self, random: &mut Random);
    /// The process ends, the power stays: what was written is still there.
    fn end_process(&mut self);
    /// The disk is replaced by an empty one.
    fn wipe(&mut self);
    /// A backup is taken of the disk, whatever the process does; false if that cannot be now.
    fn back_up(&mut self) -> bool {
        false
    }
    /// Was a backup taken of it?
    fn has_backup(&self) -> bool {
        false
    }
    /// The disk is replaced by the last backup of it; false if there is none.
    fn restore(&mut self) -> bool {
        false
    }
    /// Some bytes of a stopped machine's disk rot; false if there are none.
    fn corrupt(&mut self, random: &mut Random) -> bool;
    /// Some bytes rot in segments that have a key file, or in that, whether the machine runs or not. Returns their numbers.
    fn corrupt_sealed(&mut self, _random: &mut Random) -> Vec<u32> {
        Vec::new()
    }
    /// The next opening is told to verify every record.
    fn verify_on_next_open(&mut self) {}
    /// What its disk and the clock of its process say of a key, hints included; `None` if that cannot be told.
    fn stored_states(&self, _partition: PartitionId, _key: &Key, _clock: DotSet) -> Option<Vec<Outline>> {
        None
    }
    /// The disk's faults now.
    fn faults(&self) -> DiskFaults;

    /// Sets the disk's faults from now on.
    fn set_faults(&mut self, faults: DiskFaults);
    /// Will a call fail that was asked to and has not yet?
    fn arming(&self) -> Arming {
        Arming::Safe
    }
    /// Is the power gone, and has the process not met it yet?
    fn is_powered_off(&self) -> bool {
        false
    }
    /// No sync will fail that has not yet.
    fn clear_pending_faults(&mut self) {}
}

/// What a new process is given.
#[derive(Debug, Clone)]
pub struct BootOptions {
    /// Who it is.
    pub node: NodeId,
    /// Random, another for each process.
    pub epoch: u64,
    /// The actor to take if the store needs a new one.
    pub actor: u64,
    /// How many shards.
    pub shards: usize,
    /// Seed of its randomness.
    pub seed: u64,
    /// What it believes at first.
    pub view: Arc<View>,
    /// What an empty disk means.
    pub empty_disk: EmptyDisk,
    /// The core's periods and sizes.
    pub config: NodeConfig,
    /// Segment size in bytes.
    pub segment_bytes: u32,
    /// What an answered append means.
    pub durability: Durability,
}

/// What a store makes of an empty disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmptyDisk {
    /// The cluster is new: nothing can be missing.
    Complete,
    /// The disk replaces a lost one.
    Bootstrapping,
}

/// Whether a sync or a change of a name is about to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arming {
    /// None is.
    Safe,
    /// One is, and the disk with it.
    Armed,
}

/// What is wrong with a disk.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct DiskFaults {
    /// No space for another file.
    pub full: bool,
    /// Share of reads that fail.
    pub read_errors: f64,
    /// After so many more calls that change something, every one fails.
    pub calls_until_power_loss: Option<u64>,
    /// The sync after so many others fails. None leaves one that was asked for earlier as it is.
    pub failing_sync: Option<u64>,
    /// The same of calls that make, change or sync names.
    pub failing_directory_call: Option<u64>,
}

/// A node's process with its log.
pub trait Process {
    /// As `Node::handle`.
    fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>);
    /// As `Node::deadline`.
    fn deadline(&self) -> Time;
    /// As `Log::append`.
    fn append(&mut self, records: &[Record]) -> AppendResult;
    /// As `Log::renew`.
    fn rotate_actor(&mut self, _actor: Actor) -> RotationResult {
        RotationResult::Poisoned
    }
    /// As `Log::actor`.
    fn actor(&self) -> Actor {
        Actor(0)
    }
    /// One step of looking after the store, of bounded length: a compaction begun, gone on with, or ended.
    /// `seed` is another one each time.
    fn maintain(&mut self, _seed: u64) -> JobStep {
        JobStep::Idle
    }
    /// One step of the scrub, of bounded length.
    fn scrub(&mut self) -> JobStep {
        JobStep::Idle
    }
    /// Is this segment among those that the scrub goes round?
    fn is_sealed(&self, _segment: u32) -> bool {
        false
    }
    /// How often the scrub has gone round.
    fn scrub_rounds(&self) -> u64 {
        0
    }
    /// Why its opening took a new actor, if it did.
    fn rotation_reason(&self) -> Option<RotationReason> {
        None
    }
    /// Did its opening void all clocks?
    fn was_reset(&self) -> bool {
        false
    }
    /// Does its store keep a segment that nobody can read, for the operator?
    fn has_quarantined_segment(&self) -> bool {
        false
    }
    /// As `Reader::read`; none on any error.
    fn read(&mut self, place: RecordLocation) -> Option<Record>;
    /// The store's keys; none if they could not be read.
    fn list(&mut self, _query: &KeyQuery, _partitions: &[PartitionId]) -> Option<KeyPage> {
        None
    }
    /// What was durable when it was opened, asked once: un-synced writes that a crash kept are among it.
    fn take_recovered(&mut self) -> Vec<(PartitionId, DotSet)> {
        Vec::new()
    }
    /// What its disk has room for, as a driver would find it.
    fn space(&self) -> DiskSpace {
        DiskSpace::Available
    }
    /// Hints it holds for these nodes.
    fn hints(&mut self, targets: &BTreeSet<NodeId>) -> usize;
    /// What it says of a partition; none if it has none.
    fn replica_state(&self, partition: PartitionId) -> Option<ReplicaState>;
    /// The durable clock of a partition.
    fn clock(&self, _partition: PartitionId) -> DotSet {
        DotSet::EMPTY
    }
    /// Is it complete in every partition it owns?
    fn is_complete(&mut self) -> bool;
}

/// What a step of maintenance has come to.
#[derive(Debug)]
pub enum JobStep {
    /// There is nothing to do for now.
    Idle,
    /// This was done, and there is more to do.
    Progress(&'static str),
    /// The same, and the node must hear of it.
    Notify(&'static str, Box<Input>),
    /// The last step of several.
    Finished(&'static str),
    /// Only another opening can repair what was found: the process is to be restarted.
    NeedsRestart(&'static str),
    /// The process must end.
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

    /// What was done, if there is more to do.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match self {
            JobStep::Progress(step) | JobStep::Notify(step, _) => Some(step),
            JobStep::Idle | JobStep::Finished(_) | JobStep::NeedsRestart(_) | JobStep::Poisoned => None,
        }
    }
}

/// How a renewal ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationResult {
    /// The actor from now on.
    Rotated(Actor),
    /// No space: nothing has changed.
    Full,
    /// The process must end.
    Poisoned,
}

/// How a batch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendResult {
    /// Durable, in the batch's order.
    Durable(Vec<(RecordLocation, Sequence)>),
    /// Nothing of it is in the log; later batches may be.
    Full,
    /// The process must end.
    Poisoned,
}
