//! Changes the schema of the table with the layouts that `dunlin namespace set` proposes.

use crate::checkers::Property;
use crate::run::script::{run_script, wait_for};
use crate::run::simulation::{CHECK_INTERVAL, Simulation};
use crate::workload::{ClusterIo, FIRST_GROUP, NodeIo, TABLE_PREFIX, draw_key, overwrite};
use crate::world::MAX_REPLAY_DELAY;
use dunlin_core::listing::{ListDetail, ListingError, ListingMode, Pager};
use dunlin_core::replication::{Options, Quorum};
use dunlin_model::base::{Key, KeyPrefix, NodeId, WallTime};
use dunlin_model::causal::DotSet;
use dunlin_model::policy::{Policies, PolicyEntries};
use dunlin_model::ring::{KeySchema, Layout, LayoutError, SchemaChange};
use dunlin_store::KeyQuery;
use serde_json::json;
use std::sync::Arc;

/// The number of keys that are written and deleted before the switch.
const LEFTOVERS: usize = 6;

/// The operator gives up after this many cancelled switches. Only the first attempt has a racing write.
const MAX_ATTEMPTS: usize = 10;

/// About as high as the floor that a node derives from its clock.
const REVISION_FLOOR: u64 = 1 << 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Applied,
    Cancelled,
}

/// Gives `schema` to a prefix that has had keys. Checks that this hides no acknowledged write, and that the other settings
/// of the request take effect with it (freeze rule).
pub(super) fn change_schema(simulation: &mut Simulation, schema: KeySchema) -> Option<()> {
    let before = simulation.world.nodes.newest_layout();
    let settings = settings_for(&before);
    let policies = json!(settings).to_string();
    let layout = Arc::clone(&before);
    let mut keys = run_script(simulation, "writing before the switch", async move |cluster| {
        let keys: Vec<Key> = (0..LEFTOVERS).map(|_| placed_key(&cluster, &layout)).collect();
        for key in &keys {
            cluster.until_success(async |node| overwrite(&node, key, Some("leftover".into())).await).await;
        }
        Ok(keys)
    })?;
    let mut is_in_doubt = false;
    for attempt in 0..MAX_ATTEMPTS {
        delete(simulation, keys)?;
        let is_frozen = SchemaChange::is_freezing;
        let freeze = |layout: &Layout| begin(layout, schema, policies.clone());
        let mut is_written = false;
        if attempt == 0 {
            propose(simulation, is_frozen, freeze);
            is_written = try_put(simulation, &before, &mut is_in_doubt)?;
        }
        change_layout(simulation, is_frozen, freeze)?;
        keys = list(simulation)?;
        if keys.is_empty() {
            is_written |= try_put(simulation, &before, &mut is_in_doubt)?;
            let apply = |layout: &Layout| SchemaChange::apply(layout, REVISION_FLOOR);
            simulation.world.watchers.on_schema_change();
            change_layout(simulation, |layout| !is_frozen(layout), apply)?;
            simulation.world.watchers.on_schema_change();
            expect_settings(simulation, &settings, Outcome::Applied);
            if KeySchema::own(&before, &KeyPrefix::new(TABLE_PREFIX)).partition_segments != schema.partition_segments {
                is_written |= try_put(simulation, &before, &mut is_in_doubt)?;
            }
            if is_written {
                simulation.world.cx.fail(Property::Durability, "the switch hides an acknowledged write".into());
            }
            simulation.world.cx.count("ranges: switch completed");
            // A put with an unknown outcome may arrive after the switch, and the next stage expects an empty table.
            if is_in_doubt {
                simulation.run_for(MAX_REPLAY_DELAY);
                let late = list(simulation)?;
                delete(simulation, late)?;
            }
            return Some(());
        }
        change_layout(simulation, |layout| !is_frozen(layout), SchemaChange::cancel)?;
        expect_settings(simulation, &settings, Outcome::Cancelled);
        simulation.world.cx.count("ranges: switch cancelled");
    }
    simulation.world.cx.fail(Property::NoResurrection, format!("the deleted keys {keys:?} prevent the switch"));
    None
}

fn list(simulation: &mut Simulation) -> Option<Vec<Key>> {
    run_script(simulation, "listing the prefix", async |cluster| Ok(cluster.until_success(list_everywhere).await))
}

fn delete(simulation: &mut Simulation, keys: Vec<Key>) -> Option<()> {
    run_script(simulation, "emptying the prefix", async move |cluster| {
        for key in &keys {
            cluster.until_success(async |node| overwrite(&node, key, None).await).await;
        }
        Ok(())
    })
}

/// Freezes the table. In every other layout, it is the second prefix of the change.
fn begin(layout: &Layout, schema: KeySchema, policies: String) -> Result<Layout, LayoutError> {
    let table = KeyPrefix::new(TABLE_PREFIX);
    if layout.version.is_multiple_of(2) {
        let unused = (KeyPrefix::new("unused/"), KeySchema::default());
        return SchemaChange::begin_several(layout, unused, vec![(table, schema)], policies);
    }
    SchemaChange::begin(layout, table, schema, policies)
}

/// Returns a change of a policy that no earlier request has made.
fn settings_for(layout: &Layout) -> PolicyEntries {
    let mut policies = Policies::default();
    policies.write(WallTime(layout.version), NodeId(0), "table", Some("{}".into())).expect("the entry is small");
    policies.changes_since(&Policies::default())
}

/// Checks that the nodes which took part in a switch have saved its `settings` if and only if it was applied.
fn expect_settings(simulation: &mut Simulation, settings: &PolicyEntries, outcome: Outcome) {
    let world = &mut simulation.world;
    for node in world.nodes.iter() {
        let is_member = node.metadata.layouts().versions().iter().all(|layout| layout.node(node.id()).is_some());
        if is_member && node.metadata.policies().contains(settings) != (outcome == Outcome::Applied) {
            let detail = format!("the settings of node {} do not match the outcome {outcome:?}", node.index());
            world.cx.fail(Property::Convergence, detail);
        }
    }
}

fn placed_key(cluster: &ClusterIo, layout: &Layout) -> Key {
    layout.place(Key::new(draw_key(cluster, FIRST_GROUP)).expect("the key is short"))
}

/// Sends a put with the old placement and the weakest quorum. Returns whether it was acknowledged, and sets
/// `is_in_doubt` if its outcome is unknown.
fn try_put(simulation: &mut Simulation, layout: &Arc<Layout>, is_in_doubt: &mut bool) -> Option<bool> {
    let layout = Arc::clone(layout);
    let result = run_script(simulation, "racing with the switch", async move |cluster| {
        cluster.think().await;
        let node = cluster.until_success(async |node| Ok(node)).await;
        let options = Options { w: Quorum::Count(1), ..Options::default() };
        Ok(node.write(&placed_key(&cluster, &layout), Some("racing".into()), Some(DotSet::EMPTY), options).await)
    })?;
    *is_in_doubt |= matches!(&result, Err(ListingError::Failed(failure)) if !failure.nothing_written());
    Some(result.is_ok())
}

async fn list_everywhere(node: NodeIo) -> Result<Vec<Key>, ListingError> {
    let query = KeyQuery { prefix: TABLE_PREFIX.into(), ..KeyQuery::default() };
    let options = Options { r: Quorum::All, ..Options::default() };
    let mut pager = Pager::new(query, ListDetail::Summary, ListingMode::Committed, options);
    let mut keys = Vec::new();
    loop {
        let page = pager.next_page(&node.page(), LEFTOVERS).await?;
        keys.extend(page.items.into_iter().map(|item| item.key));
        if page.next.is_none() {
            return Ok(keys);
        }
    }
}

/// Repeats a proposal until it is applied in all live layouts of all nodes.
pub(super) fn change_layout(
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
