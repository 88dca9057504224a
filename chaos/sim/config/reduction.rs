//! A run made smaller: what is taken away from that which a seed draws.

use super::run_config::{Encoding, Fault, NetworkFaults, RunConfig, Survivors};
use clap::Args;
use dunlin_core::base::Random;
use dunlin_core::node::NodeConfig;
use dunlin_core::store::Durability;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// What is left out of a run. Written down as options of `chaos sim`, it makes the same run again.
#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub struct Reduction {
    /// Leave these parts out of each run; `chaos list` names them.
    #[arg(long, value_name = "PART,PART...", value_delimiter = ',')]
    pub without: Vec<Part>,
    /// At most so many nodes, but as many as there are copies.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub nodes: Option<usize>,
    /// At most so many clients.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub clients: Option<usize>,
    /// At most so many keys.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub keys: Option<usize>,
    /// At most so many requests.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub operations: Option<usize>,
    /// End the storm after so many milliseconds of virtual time.
    #[arg(long, value_name = "MILLISECONDS", value_parser = parse_count)]
    pub storm_ms: Option<usize>,
    /// Play it with other dice: the same cluster, load and faults, at other moments.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, hide_default_value = true)]
    pub dice: u64,
}

/// A part of a run that it can do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// Every class of faults.
    Faults,
    /// Whatever the network does for the whole of a run.
    NetworkFaults,
    /// Changes of the layout.
    LayoutChanges,
    /// Nodes that die for good while the layout changes.
    Deaths,
    /// Seals of dead actors.
    ActorGc,
    /// Changes of policies.
    PolicyChanges,
    /// Compaction and the log's own jobs.
    Compaction,
    /// The scrub.
    Scrub,
    /// Clients that list keys.
    Listings,
    /// Values that expire.
    Expiry,
    /// Deletes.
    Deletes,
    /// Whatever makes values longer than their number.
    Padding,
    /// A limit of hints that is reached.
    HintLimit,
    /// Messages encoded as on the wire.
    Encoding,
    /// Acknowledgements that wait for no disk.
    UnsyncedWrites,
    /// Nodes that do not come back from the storm.
    MissingNodes,
    /// One class of faults.
    Fault(Fault),
}

impl Part {
    /// Everything that can be left out, the largest parts first.
    pub fn all() -> impl Iterator<Item = Part> {
        let parts = [
            Part::Faults,
            Part::NetworkFaults,
            Part::LayoutChanges,
            Part::Deaths,
            Part::ActorGc,
            Part::PolicyChanges,
            Part::Compaction,
            Part::Scrub,
            Part::Listings,
            Part::Expiry,
            Part::Deletes,
            Part::Padding,
            Part::HintLimit,
            Part::Encoding,
            Part::UnsyncedWrites,
            Part::MissingNodes,
        ];
        parts.into_iter().chain(Fault::ALL.map(Part::Fault))
    }

    fn disable(self, swarm: &mut RunConfig) {
        match self {
            Part::Faults => swarm.faults.clear(),
            Part::NetworkFaults => swarm.network = NetworkFaults::NONE,
            Part::LayoutChanges => {
                (swarm.layout_changes, swarm.deaths) = (None, false);
                (swarm.initial_nodes, swarm.max_replicas) = (swarm.nodes, swarm.replicas);
            }
            Part::Deaths => swarm.deaths = false,
            Part::ActorGc => swarm.actor_gc_requests = None,
            Part::PolicyChanges => swarm.policy_changes = None,
            Part::Compaction => swarm.compaction = None,
            Part::Scrub => swarm.scrub = None,
            Part::Listings => swarm.listings = 0.0,
            Part::Expiry => swarm.expiring = 0.0,
            Part::Deletes => swarm.deletes = 0.0,
            Part::Padding => swarm.padding = 0,
            Part::HintLimit => swarm.hint_bytes = NodeConfig::default().hint_bytes,
            Part::Encoding => swarm.encoding = Encoding::Direct,
            Part::UnsyncedWrites => swarm.durability = Durability::Fsync,
            Part::MissingNodes => swarm.survivors = Survivors::All,
            Part::Fault(fault) => {
                swarm.faults.remove(&fault);
            }
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Part::Fault(fault) => format!("{fault:?}"),
            part => format!("{part:?}"),
        };
        for (at, letter) in name.chars().enumerate() {
            let hyphen = if at > 0 && letter.is_uppercase() { "-" } else { "" };
            write!(f, "{hyphen}{}", letter.to_ascii_lowercase())?;
        }
        Ok(())
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = || Part::all().map(|part| part.to_string()).collect::<Vec<_>>().join(", ");
        Part::all().find(|part| part.to_string() == name).ok_or_else(|| format!("none of {}", known()))
    }
}

impl Reduction {
    /// Load alone, and changes of the layout if the seed has any: no fault, and a fair network.
    pub fn without_faults() -> Self {
        Self { without: vec![Part::Faults, Part::NetworkFaults, Part::Scrub, Part::MissingNodes], ..Self::default() }
    }

    /// What is left of that which this randomness draws. The run goes on with it.
    pub fn draw(&self, random: &mut Random) -> RunConfig {
        let mut swarm = RunConfig::draw(random);
        self.without.iter().for_each(|part| part.disable(&mut swarm));
        let at_most = |drawn: usize, most: Option<usize>| most.map_or(drawn, |most| drawn.min(most));
        swarm.nodes = at_most(swarm.nodes, self.nodes).max(swarm.max_replicas);
        swarm.initial_nodes = swarm.initial_nodes.min(swarm.nodes);
        swarm.clients = at_most(swarm.clients, self.clients);
        swarm.keys = at_most(swarm.keys, self.keys);
        swarm.operations = at_most(swarm.operations, self.operations);
        if let Some(longest) = self.storm_ms {
            swarm.max_safety_phase = swarm.max_safety_phase.min(Duration::from_millis(longest as u64));
        }
        (0..self.dice).for_each(|_| *random = random.fork());
        swarm
    }
}

impl fmt::Display for Reduction {
    /// As options, each with a space before it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.without.is_empty() {
            let parts: Vec<String> = self.without.iter().map(Part::to_string).collect();
            write!(f, " --without {}", parts.join(","))?;
        }
        let limits = [
            ("nodes", self.nodes),
            ("clients", self.clients),
            ("keys", self.keys),
            ("operations", self.operations),
            ("storm-ms", self.storm_ms),
            ("dice", usize::try_from(self.dice).ok().filter(|dice| *dice > 0)),
        ];
        let given = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?)));
        given.into_iter().try_for_each(|(name, limit)| write!(f, " --{name} {limit}"))
    }
}

fn parse_count(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("at least 1".into()),
        Ok(count) => Ok(count),
        Err(error) => Err(format!("{error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(reduction: &Reduction, seed: u64) -> RunConfig {
        reduction.draw(&mut Random::from_seed(seed))
    }

    #[test]
    fn every_part_has_a_name_and_is_drawn_by_some_seed() {
        for part in Part::all() {
            assert_eq!(part.to_string().parse(), Ok(part));
            let without = Reduction { without: vec![part], ..Reduction::default() };
            assert!((0..300).any(|seed| draw(&without, seed) != draw(&Reduction::default(), seed)), "{part}");
        }
        assert!("crashes".parse::<Part>().is_err());
    }

    #[test]
    fn what_is_left_is_a_possible_run() {
        let reduction = Reduction { nodes: Some(1), clients: Some(1), keys: Some(2), ..Reduction::default() };
        for swarm in (0..300).map(|seed| draw(&reduction, seed)) {
            assert!(swarm.nodes >= swarm.max_replicas && (swarm.replicas..=swarm.nodes).contains(&swarm.initial_nodes));
            assert!(swarm.clients == 1 && swarm.keys <= 2);
        }
    }

    #[test]
    fn it_is_written_as_options() {
        let reduction = Reduction {
            without: vec![Part::Fault(Fault::SyncError), Part::LayoutChanges],
            keys: Some(1),
            dice: 3,
            ..Reduction::default()
        };
        assert_eq!(reduction.to_string(), " --without sync-error,layout-changes --keys 1 --dice 3");
        assert_eq!(Reduction::default().to_string(), "");
    }
}
