//! The detector's inputs and effects, and the state that all its components share.

mod config;
mod health;
mod io;
mod schedule;

pub use config::DetectorConfig;
pub(super) use health::Health;
pub use io::{Counters, DetectorEffect, DetectorInput};
pub(super) use schedule::{Schedule, Timer};

use super::members::MemberEvent;
use dunlin_model::base::{NodeId, Random, Time};

/// Lifecycle state of the detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No input has been handled yet, so the time is unknown.
    New,
    Running,
    /// The node has left. It only responds to messages, which spreads its departure.
    Left,
    /// Another process has taken this node's id. All input is ignored.
    Stopped,
}

/// The most urgent change made while handling an input. Changes are gossiped without waiting for the next ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    None,
    /// A newer record was received from a peer.
    Received,
    /// This node suspected a member, declared it down, or changed its own record.
    Originated,
}

/// Shared state and output buffers for one input.
pub(crate) struct Context<'a> {
    pub(super) now: Time,
    pub(super) config: &'a DetectorConfig,
    pub(super) random: &'a mut Random,
    pub(super) phase: &'a mut Phase,
    pub(super) schedule: &'a mut Schedule,
    pub(super) health: &'a mut Health,
    pub(super) counters: &'a mut Counters,
    pub(super) effects: &'a mut Vec<DetectorEffect>,
    pub(super) events: Vec<MemberEvent>,
    /// The sender of the records being merged.
    pub(super) source: Option<NodeId>,
    pub(super) change: Change,
    /// Whether the set of reachable members changed, so that neighbors must be chosen again.
    pub(super) circle_changed: bool,
}

impl Context<'_> {
    pub(super) fn is_running(&self) -> bool {
        *self.phase == Phase::Running
    }

    /// Sets a timer, unless the node has left or stopped.
    pub(super) fn set_timer(&mut self, timer: Timer, at: Time) {
        if self.is_running() {
            self.schedule.set(timer, at);
        }
    }
}
