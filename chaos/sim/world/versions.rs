//! Runs nodes on binaries of different versions, and checks that only an upgrade locks the old one out.
//!
//! The old binary is the current code, limited to decoding the formats of the oldest supported cluster version.

use super::cluster::World;
use crate::checkers::Property;
use crate::engine::Phase;
use dunlin_core::control::upgrade_target;
use dunlin_model::base::VersionRange;
use std::fmt::Display;

const OLD_BINARY: VersionRange = VersionRange { newest: VersionRange::SUPPORTED.oldest, ..VersionRange::SUPPORTED };
/// Fraction of the starts in the safety phase that use the old binary, whether or not the cluster still accepts it.
const OLD_STARTS: f64 = 0.3;
/// Fraction of the polls of a node at which the operator acts.
const OPERATOR_STEPS: f64 = 0.1;

/// Chooses the binary of a starting node. The operator installs the new one if the data directory refuses the old one.
pub(super) fn install_binary(world: &mut World, node: usize) {
    let is_old =
        world.cx.config().mixed_versions && world.cx.phase() == Phase::Safety && world.cx.random().chance(OLD_STARTS);
    let before = world.nodes[node].versions();
    let mut binary = if is_old { OLD_BINARY } else { VersionRange::SUPPORTED };
    if let Err(error) = binary.check(before.current) {
        check_refusal(world, node, error);
        binary = VersionRange::SUPPORTED;
    }
    if binary < before.supported && world.nodes[node].boot() > 0 {
        world.cx.count("versions: node downgraded");
    }
    world.nodes[node].set_binary(binary);
}

/// Stops a node whose binary its layouts or a connected peer refuse, as the runtime does.
pub(super) fn handshake(world: &mut World, node: usize) {
    let nodes = &world.nodes;
    let own = world.nodes[node].versions();
    let Some(view) = nodes[node].view() else { return };
    if own.supported == VersionRange::SUPPORTED {
        return;
    }
    let mut peers = (0..nodes.len()).filter(|peer| world.transport.is_connected(nodes, node, *peer));
    let checked = view.layouts.check_binary(own.supported);
    if let Err(error) = checked.and_then(|()| peers.try_for_each(|peer| own.check_against(nodes[peer].versions()))) {
        check_refusal(world, node, error);
        world.crash(node);
    }
}

/// Fails the run if the old binary is refused although no operator has requested an upgrade.
pub(super) fn check_refusal(world: &mut World, node: usize, error: impl Display) {
    world.cx.count("versions: old binary refused");
    if !world.monitor.was_upgrade_requested() {
        world.cx.fail(Property::Compatibility, format!("before any upgrade, on node {node}: {error}"));
    }
}

/// Occasionally restarts `node` if it has the old binary, and otherwise runs `dunlin cluster upgrade` on it.
pub(crate) fn operate_upgrade(world: &mut World, node: usize) {
    let config = world.cx.config();
    // The other runs have faults that assume a fixed layout.
    let may_upgrade = config.layout_changes.is_some() || config.actor_gc_requests.is_some() || config.strong.is_some();
    if !config.mixed_versions
        || !may_upgrade
        || world.cx.phase() != Phase::Safety
        || !world.cx.random().chance(OPERATOR_STEPS)
    {
        return;
    }
    if world.nodes[node].versions().supported == OLD_BINARY {
        return world.crash(node);
    }
    let Some(control) = world.nodes[node].control() else { return };
    let view = control.view();
    if let Ok(Some(target)) = upgrade_target(&view.layouts, control.members(), |peer| view.is_up(peer)) {
        let next = view.layouts.newest().upgraded(target).expect("the layout version is small");
        world.cx.count("versions: upgrade requested");
        world.monitor.note_upgrade_request();
        world.propose_layout(node, next.version - 1, next);
    }
}
