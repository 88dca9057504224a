//! One node of the failure detector simulation.

use super::links::Links;
use bytes::Bytes;
use dunlin_core::membership::{Detector, DetectorInput};
use dunlin_model::base::Time;
use std::collections::VecDeque;

/// The number of messages that queue up for a stalled process, as in the runtime. Further messages are dropped.
const MAX_QUEUED: usize = 1024;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) detector: Detector,
    pub(super) process: Process,
    pub(super) links: Links,
    /// The number of restarts. A new process has new connections.
    pub(super) generation: u32,
    pub(super) address: String,
    /// The start time of the process.
    pub(super) since: Time,
    /// The time of the next scheduled tick.
    pub(super) tick: Time,
    pub(super) incarnation: u64,
    waiting: VecDeque<(u32, Packet)>,
}

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Running,
    Stalled,
    Dead,
}

/// A message in transit.
#[derive(Debug, Clone)]
pub(super) enum Packet {
    Datagram(Bytes),
    FullSync(Bytes),
}

impl Host {
    /// Creates a host whose process starts at `now`.
    pub(super) fn new(detector: Detector, address: String, incarnation: u64, generation: u32, now: Time) -> Self {
        Self {
            detector,
            process: Process::Running,
            links: Links::default(),
            generation,
            address,
            since: now,
            tick: Time::NEVER,
            incarnation,
            waiting: VecDeque::new(),
        }
    }

    /// Returns whether the process is running or stalled.
    pub(super) fn is_alive(&self) -> bool {
        self.process != Process::Dead
    }

    /// Queues a message until the process resumes.
    pub(super) fn enqueue(&mut self, from: u32, packet: Packet) {
        if self.waiting.len() < MAX_QUEUED {
            self.waiting.push_back((from, packet));
        }
    }

    /// Removes and returns the queued messages.
    pub(super) fn take_waiting(&mut self) -> VecDeque<(u32, Packet)> {
        std::mem::take(&mut self.waiting)
    }
}

impl Packet {
    /// Converts the packet to an input for the receiver's detector.
    pub(super) fn input(self, sender: dunlin_model::base::NodeId, from: String) -> DetectorInput {
        match self {
            Packet::Datagram(bytes) => DetectorInput::Datagram { sender, from, bytes },
            Packet::FullSync(bytes) => DetectorInput::FullSync { sender, from, bytes },
        }
    }
}
