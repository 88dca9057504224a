//! An operator who gives the table its permanent settings, with the layouts that `dunlin namespace set` proposes.

use crate::checkers::Property;
use crate::run::script::{run_script, wait_for};
use crate::run::simulation::{CHECK_INTERVAL, Simulation};
use crate::workload::{ClusterIo, FIRST_GROUP, NodeIo, TABLE_PREFIX, draw_key, overwrite, strict};
use dunlin_core::listing::{ItemFormat, ListingError, ListingMode, Pager};
use dunlin_core::replication::{Options, Quorum};
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::{Layout, LayoutError, PendingRule};
use dunlin_store::KeyQuery;
use std::sync::Arc;

/// The number of keys that are written and deleted before the switch.
const LEFTOVERS: usize = 6;

/// The operator gives up after this many cancelled switches. Only the first attempt has a racing write.
const MAX_ATTEMPTS: usize = 10;

/// About as high as the floor that a node derives from its clock.
const REVISION_FLOOR: u64 = 1 << 50;

pub(super) fn make_strong(simulation: &mut Simulation) -> Option<()> {
    let is_strong = |layout: &Layout| layout.is_strong(TABLE_PREFIX.as_bytes());
    change_layout(simulation, is_strong, |layout| layout.with_strong_prefix(KeyPrefix::new(TABLE_PREFIX)))
}

/// Activates `pending` on a prefix that has had keys. Checks that this hides no acknowledged write (freeze rule).
pub(super) fn add_partition_keys(simulation: &mut Simulation, pending: &PendingRule) -> Option<()> {
    let mut keys = run_script(simulation, "writing before the switch", async |cluster| {
        let keys: Vec<Key> = (0..LEFTOVERS).map(|_| unplaced_key(&cluster)).collect();
        for key in &keys {
            cluster.until_success(async |node| overwrite(&node, key, Some("leftover".into())).await).await;
        }
        Ok(keys)
    })?;
    for attempt in 0..MAX_ATTEMPTS {
        run_script(simulation, "emptying the prefix", async move |cluster| {
            for key in &keys {
                cluster.until_success(async |node| overwrite(&node, key, None).await).await;
            }
            Ok(())
        })?;
        let is_frozen = |layout: &Layout| layout.partition_keys.pending().is_some();
        let freeze = |layout: &Layout| layout.with_pending_rule(Some(pending.clone()));
        let mut is_written = false;
        if attempt == 0 {
            propose(simulation, is_frozen, freeze);
            is_written = try_put(simulation)?;
        }
        change_layout(simulation, is_frozen, freeze)?;
        keys = run_script(simulation, "listing the frozen prefix", async |cluster| {
            Ok(cluster.until_success(list_everywhere).await)
        })?;
        if keys.is_empty() {
            is_written |= try_put(simulation)?;
            change_layout(
                simulation,
                |layout| !is_frozen(layout),
                |layout| layout.with_activated_rule(REVISION_FLOOR),
            )?;
            is_written |= try_put(simulation)?;
            if is_written {
                simulation.world.cx.fail(Property::Durability, "the switch hides an acknowledged write".into());
            }
            simulation.world.cx.count("ranges: switch completed");
            return Some(());
        }
        change_layout(simulation, |layout| !is_frozen(layout), |layout| layout.with_pending_rule(None))?;
        simulation.world.cx.count("ranges: switch cancelled");
    }
    simulation.world.cx.fail(Property::NoResurrection, format!("the deleted keys {keys:?} prevent the switch"));
    None
}

fn unplaced_key(cluster: &ClusterIo) -> Key {
    Key::new(draw_key(cluster, FIRST_GROUP)).expect("the key is short")
}

/// Sends a put with the old placement and the weakest quorum. Returns whether it was acknowledged.
fn try_put(simulation: &mut Simulation) -> Option<bool> {
    run_script(simulation, "racing with the switch", async |cluster| {
        cluster.think().await;
        let node = cluster.until_success(async |node| Ok(node)).await;
        let options = Options { w: Quorum::Count(1), ..Options::default() };
        Ok(node.write(&unplaced_key(&cluster), Some("racing".into()), Some(DotSet::EMPTY), options).await.is_ok())
    })
}

async fn list_everywhere(node: NodeIo) -> Result<Vec<Key>, ListingError> {
    let query = KeyQuery { prefix: TABLE_PREFIX.into(), ..KeyQuery::default() };
    let options = Options { r: Quorum::All, ..strict() };
    let mut pager = Pager::new(query, ItemFormat::Summary, ListingMode::Committed, options);
    let mut keys = Vec::new();
    loop {
        let page = pager.next_page(&node, LEFTOVERS).await?;
        keys.extend(page.items.into_iter().map(|item| item.key));
        if page.next.is_none() {
            return Ok(keys);
        }
    }
}

/// Repeats a proposal until it is applied in all live layouts of all nodes.
fn change_layout(
    simulation: &mut Simulation,
    is_applied: impl Fn(&Layout) -> bool,
    change: impl Fn(&Layout) -> Result<Layout, LayoutError>,
) -> Option<()> {
    wait_for(simulation, "changing the namespace", CHECK_INTERVAL, |simulation| {
        propose(simulation, &is_applied, &change);
        let mut layouts = simulation.world.nodes.iter().flat_map(|node| node.metadata.layouts().versions());
        layouts.all(|layout| is_applied(layout))
    })
}

/// Proposes `change` at a random node, unless that node has applied it or is in another change.
fn propose(
    simulation: &mut Simulation,
    is_applied: impl Fn(&Layout) -> bool,
    change: impl Fn(&Layout) -> Result<Layout, LayoutError>,
) {
    let world = &mut simulation.world;
    let node = world.cx.random().below(world.nodes.len() as u64) as usize;
    let Some(layouts) = world.nodes[node].view().map(|view| Arc::clone(&view.layouts)) else { return };
    let newest = layouts.newest();
    if layouts.versions.len() == 1 && !is_applied(newest) {
        world.propose_layout(node, newest.version, change(newest).expect("the settings are valid"));
    }
}
