//! Tests of the placement planner through its public API: balance, zone spread, minimal movement and stability.
//!
//! `DUNLIN_REGENERATE_GOLDEN=1` rewrites the golden file. A change in placement can lose data, so do that only while no
//! cluster uses the old placement.

use dunlin_model::base::{ClusterId, ClusterVersion, NodeId, Random};
use dunlin_model::ring::{
    Change, Departure, Layout, LayoutError, LayoutNode, MAX_FALLBACKS, PartitionId, Partitioning, StagedChanges, moves,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

const GOLDEN: &str = "tests/golden/placement.txt";

/// Tolerance for comparing exact shares with floating-point ones.
const EPSILON: f64 = 1e-6;

fn node(position: usize, zone: usize, capacity: u32) -> LayoutNode {
    // An odd multiplier gives distinct, reproducible and well-spread ids.
    let id = (position as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    LayoutNode {
        id: NodeId(id),
        name: format!("n{position:02}"),
        zone: format!("z{zone}"),
        capacity,
        address: format!("n{position}:7400"),
        membership_address: format!("n{position}:7401"),
    }
}

fn equal_nodes(count: usize) -> Vec<LayoutNode> {
    (0..count).map(|position| node(position, 0, 1)).collect()
}

fn first(partitions: u32, replicas: usize, nodes: Vec<LayoutNode>) -> Layout {
    let layout = Layout::first(ClusterId(7), Partitioning::new(partitions).unwrap(), replicas, nodes).unwrap();
    Layout { cluster_version: ClusterVersion::FIRST, ..layout }
}

fn load(layout: &Layout, id: NodeId) -> usize {
    layout.partitions_of(id).count()
}

/// Divides `total` by weight within bounds. Uses bisection, so that it is independent of the planner's algorithm.
fn bounded_shares(total: f64, claims: &[(f64, f64, f64)]) -> Vec<f64> {
    let at =
        |price: f64| claims.iter().map(move |&(weight, minimum, maximum)| (weight * price).clamp(minimum, maximum));
    let (mut low, mut high) = (0.0, 1e12);
    for _ in 0..200 {
        let middle = (low + high) / 2.0;
        if at(middle).sum::<f64>() < total { low = middle } else { high = middle }
    }
    at(high).collect()
}

/// Returns the minimum and maximum number of copies of a partition for each zone.
fn zone_bounds(layout: &Layout) -> BTreeMap<&str, (usize, usize)> {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    layout.nodes.iter().for_each(|node| *sizes.entry(&node.zone).or_default() += 1);
    let copies = layout.copies();
    let maximum =
        (1..).find(|&maximum| sizes.values().map(|&size| size.min(maximum)).sum::<usize>() >= copies).unwrap();
    sizes.into_iter().map(|(zone, size)| (zone, (size.min(maximum - 1), size.min(maximum)))).collect()
}

/// Returns each node's ideal share, dividing among zones first.
fn fair_shares(layout: &Layout) -> BTreeMap<NodeId, f64> {
    let partitions = f64::from(layout.partitioning.count());
    let bounds = zone_bounds(layout);
    let members = |zone: &str| layout.nodes.iter().filter(move |node| node.zone == zone).collect::<Vec<_>>();
    let claim = |(&zone, &(minimum, maximum)): (&&str, &(usize, usize))| {
        let weight: f64 = members(zone).iter().map(|node| f64::from(node.capacity)).sum();
        (weight, minimum as f64 * partitions, maximum as f64 * partitions)
    };
    let zone_shares =
        bounded_shares(partitions * layout.copies() as f64, &bounds.iter().map(claim).collect::<Vec<_>>());
    let mut shares = BTreeMap::new();
    for (zone, share) in bounds.keys().zip(zone_shares) {
        let claims: Vec<_> = members(zone).iter().map(|node| (f64::from(node.capacity), 0.0, partitions)).collect();
        shares.extend(members(zone).iter().map(|node| node.id).zip(bounded_shares(share, &claims)));
    }
    shares
}

fn assert_sound(layout: &Layout) {
    layout.validate().unwrap();
    let bounds = zone_bounds(layout);
    for partition in layout.partitioning.all() {
        let primaries = layout.primaries(partition);
        assert_eq!(primaries.len(), layout.copies());
        assert_eq!(layout.fallbacks(partition).len(), (layout.nodes.len() - layout.copies()).min(MAX_FALLBACKS));
        for (zone, &(minimum, maximum)) in &bounds {
            let assigned = primaries.iter().filter(|&&id| layout.node(id).unwrap().zone == **zone).count();
            assert!((minimum..=maximum).contains(&assigned), "{partition}: {assigned} copies in {zone}");
        }
    }
    for (id, share) in fair_shares(layout) {
        let assigned = load(layout, id) as f64;
        assert!((assigned - share).abs() < 1.0 + EPSILON, "{id} holds {assigned} partitions, but its share is {share}");
    }
    assert_led_fairly(layout);
}

/// Asserts that each node leads its share of the partitions that it holds.
fn assert_led_fairly(layout: &Layout) {
    for node in &layout.nodes {
        let led = layout.partitioning.all().filter(|&partition| layout.primaries(partition)[0] == node.id).count();
        let (assigned, copies) = (load(layout, node.id), layout.copies());
        assert!(
            (assigned / copies..=assigned.div_ceil(copies)).contains(&led),
            "{} leads {led} of {assigned}",
            node.id
        );
    }
}

/// Returns a lower bound on the transfers: the copies that nodes must gain to reach their shares rounded down.
fn least_possible(from: &Layout, to: &Layout) -> usize {
    let share = |(id, share): (NodeId, f64)| ((share + EPSILON) as usize).saturating_sub(load(from, id));
    fair_shares(to).into_iter().map(share).sum()
}

#[test]
fn adding_a_node_moves_only_its_share() {
    for count in [3, 5, 10, 50] {
        let nodes = equal_nodes(count + 1);
        let from = first(1024, 3, nodes[..count].to_vec());
        let to = from.change(nodes, 3).unwrap();
        assert_sound(&from);
        assert_sound(&to);
        let (moved, minimum) = (moves(&from, &to).len(), least_possible(&from, &to));
        println!("{count} -> {} nodes: {moved} copies moved, lower bound {minimum}", count + 1);
        assert!(
            moved as f64 <= 1.05 * minimum as f64,
            "adding a node to {count}: {moved} copies moved, lower bound {minimum}"
        );
    }
}

#[test]
fn removing_a_node_moves_only_its_copies() {
    for count in [4, 6, 11, 51] {
        let nodes = equal_nodes(count);
        let from = first(1024, 3, nodes.clone());
        let to = from.change(nodes[1..].to_vec(), 3).unwrap();
        assert_sound(&to);
        assert_eq!(moves(&from, &to).len(), load(&from, nodes[0].id));
    }
}

#[test]
fn replacing_a_node_moves_its_partitions_to_the_replacement() {
    let mut nodes = equal_nodes(8);
    let from = first(256, 3, nodes.clone());
    let old = nodes[3].id;
    nodes[3] = node(77, 0, 1);
    let to = from.change(nodes.clone(), 3).unwrap();
    assert!(to.partitions_of(nodes[3].id).eq(from.partitions_of(old)));
    assert_eq!(moves(&from, &to).len(), load(&from, old));
}

#[test]
fn address_change_leaves_the_table_unchanged() {
    let mut nodes = equal_nodes(9);
    let from = first(256, 3, nodes.clone());
    nodes[0].address = "elsewhere:1".into();
    let to = from.change(nodes, 3).unwrap();
    assert!(moves(&from, &to).is_empty());
    assert!(from.placement == to.placement);
    assert_ne!(from.hash(), to.hash());
}

#[test]
fn replication_factor_change_keeps_existing_copies() {
    let nodes = equal_nodes(7);
    let three = first(256, 3, nodes.clone());
    let five = three.change(nodes.clone(), 5).unwrap();
    let back = five.change(nodes, 3).unwrap();
    assert_sound(&five);
    assert_sound(&back);
    assert_eq!(moves(&three, &five).len(), 2 * 256);
    assert!(moves(&five, &back).is_empty());
}

#[test]
fn raising_a_capacity_moves_copies_only_to_that_node() {
    let mut nodes = equal_nodes(10);
    let from = first(1024, 3, nodes.clone());
    nodes[4].capacity = 2;
    let to = from.change(nodes.clone(), 3).unwrap();
    assert_sound(&to);
    let (gained, minimum) = (moves(&from, &to), least_possible(&from, &to));
    let heavier = gained.iter().filter(|gain| gain.node == nodes[4].id).count();
    assert_eq!((gained.len(), heavier), (minimum, minimum));
}

#[test]
fn assigning_zones_later_spreads_the_copies() {
    let mut nodes = equal_nodes(9);
    let from = first(256, 3, nodes.clone());
    nodes.iter_mut().zip([0, 1, 2].iter().cycle()).for_each(|(node, zone)| node.zone = format!("z{zone}"));
    let to = from.change(nodes, 3).unwrap();
    assert_sound(&to);
}

#[test]
fn single_node_owns_and_leads_every_partition() {
    let layout = first(1024, 3, equal_nodes(1));
    assert_sound(&layout);
    assert_eq!(load(&layout, layout.nodes[0].id), 1024);
    assert!(layout.fallbacks(PartitionId(0)).is_empty());
}

#[test]
fn cluster_smaller_than_n_adds_copies_as_it_grows() {
    let nodes = equal_nodes(3);
    let two = first(64, 3, nodes[..2].to_vec());
    let three = two.change(nodes, 3).unwrap();
    assert_sound(&two);
    assert_sound(&three);
    assert_eq!(moves(&two, &three).len(), 64);
}

#[test]
fn single_partition_can_be_planned() {
    let layout = first(1, 3, equal_nodes(5));
    assert_sound(&layout);
    assert_sound(&layout.change(equal_nodes(9), 3).unwrap());
}

#[test]
fn node_order_does_not_affect_the_layout() {
    let nodes: Vec<_> = (0..12).map(|position| node(position, position % 4, 1 + position as u32 % 3)).collect();
    let reference = first(256, 3, nodes.clone());
    let mut shuffled = nodes;
    Random::from_seed(5).shuffle(&mut shuffled);
    let other = first(256, 3, shuffled);
    assert_eq!(other, reference);
    assert_eq!(other.hash(), reference.hash());
}

#[test]
fn invalid_input_gets_a_specific_error() {
    let refuse = |replicas, nodes| Layout::first(ClusterId(7), Partitioning::default(), replicas, nodes).unwrap_err();
    assert_eq!(refuse(3, Vec::new()), LayoutError::NoNodes);
    assert_eq!(refuse(0, equal_nodes(1)), LayoutError::Replicas(0));
    assert_eq!(refuse(17, equal_nodes(1)), LayoutError::Replicas(17));
    assert_eq!(refuse(3, equal_nodes(513)), LayoutError::TooManyNodes(513));
    assert_eq!(refuse(3, vec![node(0, 0, 0)]), LayoutError::ZeroCapacity("n00".into()));
    assert_eq!(refuse(3, vec![node(0, 0, 1), node(0, 0, 1)]), LayoutError::DuplicateName("n00".into()));
}

/// Returns every row of primaries that satisfies the zone constraints.
fn possible_rows(layout: &Layout) -> Vec<Vec<usize>> {
    let bounds = zone_bounds(layout);
    let members = |set: u32| (0..layout.nodes.len()).filter(move |node| set >> node & 1 == 1);
    let spreads = |set: &u32| {
        members(*set).count() == layout.copies()
            && bounds.iter().all(|(zone, (minimum, maximum))| {
                let assigned = members(*set).filter(|&node| layout.nodes[node].zone == **zone).count();
                (minimum..=maximum).contains(&&assigned)
            })
    };
    (0..1u32 << layout.nodes.len()).filter(spreads).map(|set| members(set).collect()).collect()
}

/// Returns the minimum number of transfers for every possible load vector, by dynamic programming over all tables.
fn fewest_transfers(from: &Layout, to: &Layout) -> BTreeMap<Vec<usize>, usize> {
    let rows = possible_rows(to);
    let maximum: Vec<usize> = fair_shares(to).values().map(|share| (share - EPSILON).ceil() as usize).collect();
    let mut best = BTreeMap::from([(vec![0; to.nodes.len()], 0)]);
    for partition in to.partitioning.all() {
        let gained = |row: &[usize]| row.iter().filter(|&&n| !from.is_primary(partition, to.nodes[n].id)).count();
        let mut next: BTreeMap<Vec<usize>, usize> = BTreeMap::new();
        for (load, cost) in &best {
            for row in &rows {
                let mut load = load.clone();
                row.iter().for_each(|&node| load[node] += 1);
                if load.iter().zip(&maximum).all(|(assigned, maximum)| assigned <= maximum) {
                    let known = next.entry(load).or_insert(usize::MAX);
                    *known = (*known).min(cost + gained(row));
                }
            }
        }
        best = next;
    }
    best
}

/// Compares a change with all possible tables. Returns its transfers and the minimum over all balanced tables.
fn compare_with_all_tables(from: &Layout, to: &Layout) -> (usize, usize) {
    let all = fewest_transfers(from, to);
    let loads: Vec<usize> = to.nodes.iter().map(|node| load(to, node.id)).collect();
    let moved = moves(from, to).len();
    assert_eq!(Some(&moved), all.get(&loads), "transfers are not minimal for these targets: {from:?} to {to:?}");
    let shares = fair_shares(to);
    let fair = |load: &[usize]| {
        load.iter().zip(shares.values()).all(|(&assigned, share)| assigned >= (share + EPSILON) as usize)
    };
    (moved, all.into_iter().filter(|(load, _)| fair(load)).map(|(_, cost)| cost).min().unwrap())
}

#[test]
fn transfers_are_minimal_compared_with_brute_force() {
    let mut random = Random::from_seed(11);
    let (mut moved, mut minimum, mut changes) = (0, 0, 0);
    let members = |random: &mut Random, zones: u64| -> Vec<LayoutNode> {
        let positions: BTreeSet<u64> = (0..random.between(1, 6)).map(|_| random.below(8)).collect();
        positions
            .iter()
            .map(|&position| node(position as usize, random.below(zones) as usize, random.between(1, 4) as u32))
            .collect()
    };
    for _ in 0..400 {
        let zones = random.between(1, 4);
        let nodes = members(&mut random, zones);
        let mut from = first(1 << random.below(4), random.between(1, 4) as usize, nodes);
        for _ in 0..3 {
            let nodes = members(&mut random, zones);
            let to = from.change(nodes, random.between(1, 4) as usize).unwrap();
            assert_sound(&to);
            let (done, possible) = compare_with_all_tables(&from, &to);
            (moved, minimum, changes) = (moved + done, minimum + possible, changes + 1);
            from = to;
        }
    }
    println!("{changes} random changes: {moved} copies moved, {minimum} with optimal rounding");
    assert!(moved as f64 <= 1.05 * minimum as f64, "{moved} copies moved, lower bound {minimum}");
}

/// Returns a random change, which may be invalid.
fn any_change(random: &mut Random, layout: &Layout, born: &mut usize, zones: u64) -> Change {
    let here = layout.nodes[random.below(layout.nodes.len() as u64) as usize].clone();
    let (declared, capacity) = (Departure::Alive, random.between(1, 8) as u32);
    *born += 1;
    let zone = random.below(zones);
    let new = node(*born, zone as usize, capacity);
    match random.below(7) {
        0 | 1 => Change::Join { node: new },
        2 => Change::Leave { node: here.id, declared },
        3 => Change::Replace { old: here.id, new: LayoutNode { zone: here.zone, ..new }, declared },
        4 => Change::Weight { node: here.id, capacity },
        5 => Change::Zone { node: here.id, zone: format!("z{zone}") },
        _ => Change::Replicas(random.between(2, 4) as usize),
    }
}

/// The tests in `chaos/sim/tests/placement/` compute the exact minimum.
#[test]
fn sequences_of_changes_keep_balance_and_move_little() {
    let mut random = Random::from_seed(3);
    for zones in [1, 6] {
        let (mut moved, mut minimum, mut changes) = (0, 0, 0);
        for count in [4, 12, 40] {
            let mut born = count;
            let nodes =
                (0..count).map(|position| node(position, position % zones as usize, random.between(1, 8) as u32));
            let mut layout = first(256, 3, nodes.collect());
            while layout.version < 12 {
                let mut staged = StagedChanges::on(&layout);
                if staged.stage(&layout, any_change(&mut random, &layout, &mut born, zones)).is_err() {
                    continue;
                }
                let next = staged.plan(&layout).unwrap();
                assert_sound(&next);
                moved += moves(&layout, &next).len();
                minimum += least_possible(&layout, &next);
                changes += 1;
                layout = next;
            }
        }
        println!("{changes} staged changes, {zones} zones: {moved} copies moved, lower bound {minimum}");
        // The lower bound ignores the moves that zone changes force, so it is tight only with one zone.
        assert!(zones > 1 || moved as f64 <= 1.05 * minimum as f64, "{moved} copies moved, lower bound {minimum}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_change_keeps_balance_and_zone_spread(
        stages in prop::collection::vec(
            (prop::collection::btree_map(0usize..24, (0usize..5, 1u32..200), 1..20), 1usize..6),
            2..5,
        ),
        bits in 0u32..9,
    ) {
        let mut layout: Option<Layout> = None;
        for (members, replicas) in stages {
            let nodes: Vec<_> = members.iter().map(|(&position, &(zone, capacity))| node(position, zone, capacity)).collect();
            let next = match &layout {
                None => first(1 << bits, replicas, nodes),
                Some(layout) => layout.change(nodes, replicas).unwrap(),
            };
            assert_sound(&next);
            layout = Some(next);
        }
    }
}

/// Returns a first layout and three changes: a join, a leave with a capacity change, and a higher replication factor.
fn golden_layouts() -> Vec<Layout> {
    let mut nodes: Vec<_> = (0..6).map(|position| node(position, position % 3, 1 + position as u32 / 3)).collect();
    let one = first(64, 3, nodes.clone());
    nodes.push(node(6, 1, 2));
    let two = one.change(nodes.clone(), 3).unwrap();
    nodes.remove(0);
    nodes[2].capacity = 5;
    let three = two.change(nodes.clone(), 3).unwrap();
    let four = three.change(nodes, 4).unwrap();
    vec![one, two, three, four]
}

fn describe(layout: &Layout) -> String {
    let names =
        |ids: &[NodeId]| ids.iter().map(|&id| layout.node(id).unwrap().name.as_str()).collect::<Vec<_>>().join(" ");
    let mut text = format!("version {} hash {:016x} replicas {}\n", layout.version, layout.hash(), layout.replicas);
    for node in &layout.nodes {
        writeln!(text, "node {} {} {} {}", node.name, node.id, node.zone, node.capacity).unwrap();
    }
    for partition in layout.partitioning.all() {
        let (primaries, fallbacks) = (layout.primaries(partition), layout.fallbacks(partition));
        writeln!(text, "{partition:>2}: {} | {}", names(primaries), names(fallbacks)).unwrap();
    }
    text
}

#[test]
fn placement_matches_the_golden_file() {
    let mut text: String = golden_layouts().iter().map(describe).collect();
    let large = first(1024, 3, (0..40).map(|position| node(position, position % 5, 1 + position as u32 % 7)).collect());
    writeln!(text, "forty nodes, 1024 partitions: hash {:016x}", large.hash()).unwrap();
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(GOLDEN);
    if std::env::var_os("DUNLIN_REGENERATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let pinned = std::fs::read_to_string(&path).unwrap();
    assert!(text == pinned, "the placement differs from {GOLDEN}; a change in placement can lose data");
}

#[test]
fn partition_is_the_top_bits_of_the_hash() {
    let cut = Partitioning::new(1024).unwrap();
    assert_eq!(cut.partition_of_hash(0x0040_0000_0000_0000), PartitionId(1));
}
