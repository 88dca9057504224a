//! Corruption of stored bytes.

use super::disk_loss::{MAX_DISK_LOSSES, may_lose_disk};
use crate::engine::{Event, Stream};
use crate::world::World;

/// In runs with scrubbing, the fraction of corruption that hits a running node.
const WHILE_RUNNING: f64 = 0.7;

/// In runs with scrubbing, the fraction of restarts after corruption in which recovery verifies every record.
const VERIFIED_RESTARTS: f64 = 0.3;

/// Corrupts files of `node`. Returns `false` if nothing was corrupted.
pub(super) fn inject(world: &mut World, node: usize) -> bool {
    // Corruption can cost votes on strong keys, of which a majority must remain. Eventual keys need no such care.
    let config = world.cx.config();
    let has_strong_keys = config.strong.is_some() || world.nodes.newest_layout().has_had_strong_keys();
    let may_overlap = !has_strong_keys && config.replicas >= 3 && world.nodes.disk_losses() < MAX_DISK_LOSSES;
    if !may_overlap && !may_lose_disk(world, node) {
        return false;
    }
    let scrubs = world.cx.config().scrub.is_some();
    if scrubs {
        // The oracle counts the loss only when the node finds the corruption and resets its clocks.
        world.nodes.count_disk_losses(1);
        if world.cx.stream(Stream::Scrub).chance(WHILE_RUNNING) {
            return corrupt_running(world, node);
        }
        world.nodes[node].storage.mark_corrupt(1);
    } else {
        world.record_disk_loss();
    }
    world.kill(node);
    let storage = &mut world.nodes[node].storage;
    storage.machine_mut().end_process();
    let corrupted = storage.machine_mut().corrupt(world.cx.random());
    if corrupted && (!scrubs || world.cx.stream(Stream::Scrub).chance(VERIFIED_RESTARTS)) {
        storage.machine_mut().verify_on_next_open();
    } else if corrupted {
        storage.mark_tail_corrupt();
    }
    let delay = world.cx.long_tailed(10, 10_000);
    world.cx.after(delay, Event::Restart { node });
    corrupted
}

/// Corrupts sealed segments or their key files without stopping the process.
fn corrupt_running(world: &mut World, node: usize) -> bool {
    let target = &mut world.nodes[node];
    // The round in progress may already have passed the segment, so a second round is needed.
    let rounds = target.scrub_rounds().unwrap_or(0) + 2;
    target.storage.mark_corrupt(rounds);
    let segments = target.storage.machine_mut().corrupt_sealed(world.cx.stream(Stream::Scrub));
    // A key file exists before the manifest lists its segment as sealed. Until then the scrubber skips the segment.
    if !segments.iter().all(|segment| target.process().is_some_and(|process| process.is_sealed(*segment))) {
        target.storage.mark_tail_corrupt();
    }
    !segments.is_empty()
}
