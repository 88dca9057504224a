//! The disk of a simulated node: its latency, and the corruption that was injected into it.

use crate::engine::Context;
use crate::machine::{Arming, DiskFaults, Machine};
use dunlin_model::base::Time;
use std::time::Duration;

/// A node's [`Machine`] and the simulator's record of the faults injected into it.
pub(crate) struct Storage {
    machine: Box<dyn Machine>,
    slow_until: Time,
    max_extra_latency: Duration,
    /// Whether no operation completes, apart from reads from the page cache.
    is_stalled: bool,
    /// Set while corruption may be undetected: the number of scrub rounds that the current process must reach.
    required_scrub_rounds: Option<u64>,
    /// Whether the disk was corrupted in a run with scrubbing. Even a corrupt record that is obsolete can make a later
    /// recovery reset all clocks.
    was_corrupted: bool,
    /// Whether unsealed segments may be corrupt. The scrubber does not visit them unless a read fails.
    tail_may_be_corrupt: bool,
    /// Whether the node has lost its first disk, so that an empty store must bootstrap.
    was_replaced: bool,
}

impl Storage {
    pub(super) fn new(machine: Box<dyn Machine>) -> Self {
        Self {
            machine,
            slow_until: Time(0),
            max_extra_latency: Duration::ZERO,
            is_stalled: false,
            required_scrub_rounds: None,
            was_corrupted: false,
            tail_may_be_corrupt: false,
            was_replaced: false,
        }
    }

    pub(crate) fn machine(&self) -> &dyn Machine {
        &*self.machine
    }

    pub(crate) fn machine_mut(&mut self) -> &mut dyn Machine {
        &mut *self.machine
    }

    /// Ends the temporary faults. A sync failure that is already armed stays armed.
    pub(crate) fn clear_faults(&mut self) {
        self.machine.set_faults(DiskFaults::default());
    }

    /// Ends all faults, including armed sync failures and extra latency.
    pub(crate) fn heal(&mut self) {
        self.clear_faults();
        self.machine.clear_pending_faults();
        self.machine.limit_space(None);
        self.slow_until = Time(0);
        self.is_stalled = false;
    }

    /// Makes all operations hang until [`Self::heal`].
    pub(crate) fn stall(&mut self) {
        self.is_stalled = true;
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Returns whether an injected sync failure has occurred since the machine was in state `before`.
    pub(crate) fn sync_failed_since(&self, before: Arming) -> bool {
        before == Arming::Armed && self.machine.arming() == Arming::Safe
    }

    pub(crate) fn slow_down(&mut self, until: Time, max_extra_latency: Duration) {
        self.slow_until = until;
        self.max_extra_latency = max_extra_latency;
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        self.slow_until > now
    }

    /// Draws the latency of one disk operation.
    pub(super) fn latency(&self, cx: &mut Context) -> Duration {
        let extra = cx.up_to(if self.is_slow(cx.now()) { self.max_extra_latency } else { Duration::ZERO });
        cx.up_to(cx.config().flush_delay) + extra
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn wipe(&mut self) {
        self.machine.wipe();
        self.was_replaced = true;
    }

    /// Replaces the disk with an empty one that claims to belong to a new cluster.
    pub(super) fn provision_again(&mut self) {
        self.machine.wipe();
        self.was_replaced = false;
    }

    /// Replaces the disk with its last backup. Returns `false` if there is no backup.
    pub(super) fn restore(&mut self) -> bool {
        let restored = self.machine.restore();
        self.was_replaced |= restored;
        restored
    }

    pub(super) fn was_replaced(&self) -> bool {
        self.was_replaced
    }

    /// Records corruption that the scrubber must have found once it has completed `rounds` rounds.
    pub(crate) fn mark_corrupt(&mut self, rounds: u64) {
        self.required_scrub_rounds = Some(rounds);
        self.was_corrupted = true;
    }

    pub(crate) fn was_corrupted(&self) -> bool {
        self.was_corrupted
    }

    /// Forgets past corruption, because the disk is about to be replaced.
    pub(crate) fn forget_corruption(&mut self) {
        self.was_corrupted = false;
    }

    pub(crate) fn mark_tail_corrupt(&mut self) {
        self.tail_may_be_corrupt = true;
    }

    pub(crate) fn tail_may_be_corrupt(&self) -> bool {
        self.tail_may_be_corrupt
    }

    /// Requires one more scrub round if the tail may be corrupt. `rounds` is the number completed so far.
    pub(super) fn require_tail_scrub(&mut self, rounds: Option<u64>) {
        if std::mem::take(&mut self.tail_may_be_corrupt) && rounds.is_some() {
            self.required_scrub_rounds = rounds.map(|rounds| rounds + 1);
        }
    }

    /// Makes a new process complete one scrub round if corruption may still be undetected.
    pub(super) fn restart_scrub(&mut self) {
        self.required_scrub_rounds = self.required_scrub_rounds.map(|_| 1);
    }

    /// Returns whether all injected corruption has been found. `rounds` is `None` if no process is running.
    pub(super) fn update_scrubbed(&mut self, rounds: Option<u64>) -> bool {
        if self.required_scrub_rounds.is_some_and(|required| rounds >= Some(required)) {
            self.required_scrub_rounds = None;
        }
        self.required_scrub_rounds.is_none()
    }
}
