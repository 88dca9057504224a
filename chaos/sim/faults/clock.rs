//! Wall-clock faults.

use crate::world::World;

const CENTURY_MS: i64 = 3_155_760_000_000;

/// Makes a node's wall clock jump, freeze or strobe. The error is between 11 ms and 5 minutes, or rarely decades.
pub(super) fn inject(world: &mut World, node: usize) {
    // With an even number of clients, one clock takes all faults, so that most clocks stay right.
    let node = if world.cx.config().clients.is_multiple_of(2) { 0 } else { node };
    let now = world.cx.now();
    let random = world.cx.random();
    let size = 1.5_f64.powi(random.between(6, 31) as i32) as i64;
    let size = if random.chance(0.05) { CENTURY_MS } else { size };
    // A clock that is set back to before 1970 would stand still.
    let error_ms = if random.chance(0.5) { size } else { -size.min(CENTURY_MS / 2) };
    let clock = &mut world.nodes[node].clock;
    let label = match random.clone().fork().below(5) {
        0 => {
            clock.freeze(now);
            clock.set_skew(error_ms);
            "clock: frozen"
        }
        1 => {
            clock.strobe(error_ms);
            "clock: strobing"
        }
        _ => {
            clock.resume();
            clock.set_skew(error_ms);
            "clock: jumped"
        }
    };
    world.cx.count(label);
}
