//! Disk errors: failed calls, a full disk, and high latency.

use super::disk_loss::may_lose_disk;
use crate::engine::Event;
use crate::machine::DiskFaults;
use crate::world::World;
use std::time::Duration;

/// The maximum extra latency of a slow disk.
const SLOW: Duration = Duration::from_secs(2);

/// The maximum extra latency of one slow disk in five. It exceeds all request timeouts.
const VERY_SLOW: Duration = Duration::from_secs(30);

/// Cuts the power during one of the next 12 calls that modify the disk.
pub(super) fn cut_power_soon(world: &mut World, node: usize) {
    let calls_until_power_loss = Some(world.cx.random().below(12));
    world.nodes[node].storage.machine_mut().set_faults(DiskFaults { calls_until_power_loss, ..DiskFaults::default() });
}

/// Leaves no free space for up to 10 seconds, or shrinks the disk for the rest of the safety phase.
pub(super) fn fill(world: &mut World, node: usize) {
    if world.cx.random().chance(0.2) {
        let segment_bytes = world.cx.config().segment_bytes.into();
        return world.nodes[node].storage.machine_mut().limit_space(Some(world.cx.random().below(segment_bytes)));
    }
    set_temporary_faults(world, node, DiskFaults { full: true, ..DiskFaults::default() }, 10_000);
}

/// Fails up to half of the reads for up to 5 seconds.
pub(super) fn fail_reads(world: &mut World, node: usize) {
    let read_errors = world.cx.random().unit() * 0.5;
    set_temporary_faults(world, node, DiskFaults { read_errors, ..DiskFaults::default() }, 5_000);
}

fn set_temporary_faults(world: &mut World, node: usize, faults: DiskFaults, max_ms: u64) {
    world.nodes[node].storage.machine_mut().set_faults(faults);
    let duration = world.cx.long_tailed(10, max_ms);
    world.cx.after(duration, Event::RepairDisk { node });
}

/// Arms a failure of a file sync or a directory operation. Returns `false` if the cluster cannot tolerate it now.
///
/// The node must treat its disk as corrupt after the failure, so the oracle counts a disk loss when it occurs.
pub(super) fn fail_sync(world: &mut World, node: usize) -> bool {
    if !may_lose_disk(world, node) {
        return false;
    }
    world.nodes.count_disk_losses(1);
    let failing_sync = Some(world.cx.random().below(4));
    let faults = if world.cx.random().clone().fork().chance(0.3) {
        // Directory operations are rare, so fail the next one.
        DiskFaults { failing_directory_call: Some(0), ..DiskFaults::default() }
    } else {
        DiskFaults { failing_sync, ..DiskFaults::default() }
    };
    world.nodes[node].storage.machine_mut().set_faults(faults);
    true
}

/// Adds latency to all disk operations for up to 30 seconds.
pub(super) fn slow_down(world: &mut World, node: usize) {
    let until = world.cx.now() + world.cx.long_tailed(100, 30_000);
    let latency = if world.cx.random().clone().fork().chance(0.2) { VERY_SLOW } else { SLOW };
    world.nodes[node].storage.slow_down(until, latency);
}

/// Completes the operations on very slow disks now, so that the liveness phase does not have to wait for them.
pub(super) fn finish_slow_io(world: &mut World) {
    let late = world.cx.now() + SLOW * 2;
    world.cx.events().expedite(|at, event| at >= late && event.is_disk_io());
}
