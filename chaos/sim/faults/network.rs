//! Temporary network faults, and errors of the scripted failure detector.

use crate::config::Detection;
use crate::engine::{Event, NO_NODE};
use crate::world::World;

/// Fraction of the slow-link faults that also reset a connection.
const CONNECTION_RESETS: f64 = 0.3;

/// Partitions the network for up to 30 seconds.
pub(super) fn partition(world: &mut World) {
    let shape = world.transport.network().partition(world.nodes.len());
    world.cx.count(&format!("partition: {shape}"));
    world.cx.record(NO_NODE, shape, 0, 0);
    let duration = world.cx.long_tailed(100, 30_000);
    world.cx.after(duration, Event::HealPartitions);
}

/// Stalls a random link. Sometimes also drops all messages in transit between `node` and a random peer.
pub(super) fn slow_down_link(world: &mut World, node: usize) {
    world.transport.network().slow_down_link(world.cx.now(), world.nodes.len());
    let mut random = world.cx.random().clone().fork();
    if !random.clone().chance(CONNECTION_RESETS) {
        return;
    }
    let peer = random.fork().below(world.nodes.len() as u64) as usize;
    let links = [(node, peer), (peer, node)];
    let is_on_link = |event: &Event| matches!(event, Event::Deliver { to, from, .. } if links.contains(&(*to, *from)));
    if world.cx.events().cancel(is_on_link) > 0 {
        world.cx.count("connection: reset with messages in transit");
    }
}

/// Drops all messages of one random kind for up to 10 seconds.
pub(super) fn drop_one_kind(world: &mut World) {
    let until = world.cx.now() + world.cx.long_tailed(100, 10_000);
    let kind = world.transport.network().drop_one_kind(until);
    world.cx.record(NO_NODE, kind, until.0, 0);
}

/// Inverts the state that the scripted failure detector of `node` reports for a random peer, for up to 20 seconds.
pub(super) fn invert_detection(world: &mut World, node: usize) -> bool {
    let peer = world.cx.random().below(world.nodes.len() as u64) as usize;
    if peer == node || world.cx.config().detection == Detection::Real {
        return false;
    }
    let until = world.cx.now() + world.cx.long_tailed(100, 20_000);
    world.nodes[node].detector.invert(peer, until);
    world.detect(node);
    true
}
