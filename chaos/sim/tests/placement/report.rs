//! Measures and reports the placement quality for one size class.

use super::history::{Changed, History, Kind, SizeClass};
use super::optimum::minimum_moves;
use super::shares::{Shares, rounded_down, rounded_up};
use dunlin_core::ring::{ChangeError, Layout, Partitioning, moves};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The maximum ratio of moved replicas to the minimum possible.
const MAX_MOVEMENT_RATIO: f64 = 1.05;

/// The maximum ratio of a node's load to its share, rounded up.
const MAX_IMBALANCE: f64 = 1.05;

/// The measurements for one size class.
pub struct Report {
    class: SizeClass,
    histories: u64,
    /// For each layout, the highest ratio of a node's load to its fair share.
    fullest: Vec<f64>,
    /// The highest ratio of any node's load to its share, rounded up.
    worst_imbalance: f64,
    /// The largest difference between any node's load and its share, in partitions.
    worst_deviation: f64,
    /// The number of nodes whose load is not their share rounded down or up.
    unfair: u64,
    rows: u64,
    crowded_rows: u64,
    by_kind: BTreeMap<Kind, Movement>,
    took: Vec<Duration>,
}

/// The data movement of one kind of change.
#[derive(Default, Clone, Copy)]
struct Movement {
    changes: u64,
    moved: u64,
    minimum: u64,
    unproved: u64,
}

/// Applies `changes` random changes to one cluster per seed, and measures every layout and every change.
pub fn measure(
    class: SizeClass,
    seeds: std::ops::Range<u64>,
    changes: u64,
    partitioning: Partitioning,
) -> Result<Report, ChangeError> {
    let mut report = Report::of(class);
    for seed in seeds {
        let mut history = History::begin(seed, class, partitioning)?;
        report.histories += 1;
        report.record_layout(history.layout());
        for _ in 0..changes {
            let changed = history.change()?;
            report.record_layout(&changed.to);
            report.record_change(&changed);
        }
    }
    Ok(report)
}

impl Report {
    fn of(class: SizeClass) -> Self {
        Self {
            class,
            histories: 0,
            fullest: Vec::new(),
            worst_imbalance: 0.0,
            worst_deviation: 0.0,
            unfair: 0,
            rows: 0,
            crowded_rows: 0,
            by_kind: BTreeMap::new(),
            took: Vec::new(),
        }
    }

    fn record_layout(&mut self, layout: &Layout) {
        let shares = Shares::of(layout);
        let mut load = vec![0usize; layout.nodes.len()];
        let mut in_zone = vec![0usize; shares.zones.len()];
        for partition in layout.partitioning.all() {
            in_zone.fill(0);
            for id in layout.primaries(partition) {
                // The planner never assigns a partition to a node outside the layout.
                if let Ok(place) = layout.nodes.binary_search_by_key(id, |node| node.id) {
                    load[place] += 1;
                    in_zone[shares.zone_of[place]] += 1;
                }
            }
            let spread = in_zone
                .iter()
                .zip(&shares.per_row)
                .all(|(held, (minimum, maximum))| (minimum..=maximum).contains(&held));
            self.rows += 1;
            self.crowded_rows += u64::from(!spread);
        }
        let mut fullest = 0f64;
        for (&load, &share) in load.iter().zip(&shares.nodes) {
            fullest = fullest.max(load as f64 / share.max(f64::MIN_POSITIVE));
            self.worst_imbalance = self.worst_imbalance.max(load as f64 / rounded_up(share).max(1) as f64);
            self.worst_deviation = self.worst_deviation.max((load as f64 - share).abs());
            self.unfair += u64::from(!(rounded_down(share)..=rounded_up(share)).contains(&load));
        }
        self.fullest.push(fullest);
    }

    fn record_change(&mut self, changed: &Changed) {
        let minimum = minimum_moves(&changed.from, &changed.to);
        let movement = self.by_kind.entry(changed.kind).or_default();
        movement.changes += 1;
        movement.moved += moves(&changed.from, &changed.to).len() as u64;
        movement.minimum += minimum.moves as u64;
        movement.unproved += u64::from(!minimum.proved);
        self.took.push(changed.took);
    }

    /// Returns whether the balance, the zone spread and the movement meet their targets.
    pub fn meets_targets(&self) -> bool {
        let all = self.movement();
        self.crowded_rows == 0
            && self.worst_imbalance <= MAX_IMBALANCE
            && all.ratio() <= MAX_MOVEMENT_RATIO
            && all.unproved == 0
    }

    fn movement(&self) -> Movement {
        self.by_kind.values().fold(Movement::default(), |sum, one| Movement {
            changes: sum.changes + one.changes,
            moved: sum.moved + one.moved,
            minimum: sum.minimum + one.minimum,
            unproved: sum.unproved + one.unproved,
        })
    }

    fn time(&self, share: f64) -> Duration {
        let mut took = self.took.clone();
        took.sort_unstable();
        let last = took.len().saturating_sub(1);
        took.get((last as f64 * share).round() as usize).copied().unwrap_or_default()
    }
}

impl Movement {
    fn ratio(self) -> f64 {
        if self.moved == self.minimum { 1.0 } else { self.moved as f64 / self.minimum as f64 }
    }
}

impl fmt::Display for Movement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { changes, moved, minimum, .. } = self;
        write!(f, "{changes:>5} changes, {moved:>8} moved, minimum {minimum:>8}, ratio {:.4}", self.ratio())?;
        if self.unproved > 0 { write!(f, " (minimum unproven for {} changes)", self.unproved) } else { Ok(()) }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SizeClass { min: minimum, max: maximum } = self.class;
        let worst = self.fullest.iter().copied().fold(0.0, f64::max);
        let mean = self.fullest.iter().sum::<f64>() / self.fullest.len().max(1) as f64;
        writeln!(f, "{minimum} to {maximum} nodes, {} histories, {} layouts", self.histories, self.fullest.len())?;
        writeln!(f, "  highest load / fair share: worst {worst:.3}, mean {mean:.3}")?;
        writeln!(f, "  highest load / share rounded up: worst {:.3}", self.worst_imbalance)?;
        writeln!(
            f,
            "  largest deviation from the fair share: {:.3} partitions; nodes off by one or more: {}",
            self.worst_deviation, self.unfair
        )?;
        writeln!(f, "  partitions with a suboptimal zone spread: {} of {}", self.crowded_rows, self.rows)?;
        for (kind, movement) in &self.by_kind {
            writeln!(f, "  {:<9}{movement}", format!("{kind:?}"))?;
        }
        writeln!(f, "  {:<9}{}", "all", self.movement())?;
        let milliseconds = |share| self.time(share).as_secs_f64() * 1e3;
        write!(
            f,
            "  planning time: p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
            milliseconds(0.5),
            milliseconds(0.99),
            milliseconds(1.0)
        )
    }
}
