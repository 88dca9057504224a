//! The description of a benchmark run: its parameters and stages.

pub mod keys;
pub mod operation;
pub mod value;

use keys::Distribution;
use operation::{Mix, Operation};
use std::fmt::Display;
use std::time::Duration;
use value::Sizes;

/// The namespace of the convergent counters.
pub const COUNTER_PREFIX: &str = "counters/";

/// A complete benchmark run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The settings that all stages share.
    pub load: Load,
    /// The stages in the order in which they run.
    pub stages: Vec<Stage>,
    /// The choice of a node for each request.
    pub route: Route,
    /// Number of times that each measured stage runs on each cluster.
    pub turns: u32,
}

/// Parameters shared by all stages.
#[derive(Debug, Clone)]
pub struct Load {
    /// Number of concurrent connections.
    pub connections: usize,
    /// The namespace that holds all keys.
    pub namespace: Namespace,
    /// Number of keys after the prepare stage.
    pub keys: u64,
    /// The sizes of the values.
    pub sizes: Sizes,
    /// Maximum number of keys per scan.
    pub scan_length: u32,
    /// Number of reads, updates or deletes in each request.
    pub batch: usize,
    /// Whether each write to Dunlin has an idempotency key, as those of the clients do.
    pub is_idempotent: bool,
    /// Query string for every single-key request, such as `?r=1&w=2`. May be empty.
    pub query: String,
    /// Client-side timeout for each request.
    pub timeout: Duration,
    /// Determines the operations, keys and values.
    pub seed: u64,
}

/// The settings that the keys of a run need. Each combination has its own prefix.
#[derive(Debug, Clone, Copy)]
pub struct Namespace {
    /// Whether the keys are strong.
    pub is_strong: bool,
    /// Whether all keys share a partition key of one segment.
    pub has_partition_key: bool,
}

/// The keys of each transaction. They are distinct, because etcd rejects a transaction that writes a key twice.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct TransactionShape {
    /// Number of keys that a transaction requires to exist; all transactions compare the same keys
    #[arg(long = "txn-compares", default_value_t = 0, value_name = "KEYS")]
    pub(super) compares: u8,
    /// Number of other keys that a transaction reads
    #[arg(long = "txn-reads", default_value_t = 0, value_name = "KEYS")]
    pub(super) reads: u8,
    /// Number of other keys that a transaction writes
    #[arg(long = "txn-writes", default_value_t = 2, value_name = "KEYS")]
    writes: u8,
    /// Limits the choice to this many keys, which are drawn uniformly.
    #[arg(skip)]
    pub(super) among: Option<u64>,
}

/// A period of load with one operation mix and one pace.
#[derive(Debug, Clone)]
pub struct Stage {
    /// The name in the report.
    pub name: String,
    /// The weights of the operations.
    pub mix: Mix,
    /// The choice of keys.
    pub distribution: Distribution,
    /// The keys of each transaction.
    pub transaction: TransactionShape,
    /// When requests are sent.
    pub pace: StagePace,
    /// When the stage ends.
    pub length: Length,
    /// Whether the stage is measured.
    pub role: StageRole,
}

/// How the requests of a stage are timed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pace {
    /// Each connection sends its next request as soon as it receives a response.
    Closed,
    /// Requests are scheduled at even intervals regardless of responses, which avoids coordinated omission.
    Open {
        /// Requests per second.
        per_second: f64,
    },
}

/// The length of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// The stage ends after this time.
    Lasting(Duration),
    /// A fixed total number of requests.
    Requests(u64),
}

/// How to choose the node for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Route {
    /// Pin each connection to one node, which forwards requests when necessary
    Any,
    /// Send each request to the first primary of its key
    Placement,
}

/// The pace of a stage, which may depend on an earlier result.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StagePace {
    /// A pace that is known in advance.
    Fixed(Pace),
    /// An open loop at this fraction of the throughput of the last measured closed-loop stage.
    FractionOfPeak(f64),
}

/// The purpose of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StageRole {
    /// Writes each key once, in order.
    Prepare,
    /// Generates load whose results are discarded.
    WarmUp,
    /// Generates load whose results are reported.
    Measure,
}

/// A predefined operation mix and key distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// 100% updates, uniform keys
    Put,
    /// 100% reads, uniform keys
    Get,
    /// 50% updates, 50% deletes, uniform keys
    PutDelete,
    /// YCSB A: 50% reads, 50% updates
    A,
    /// YCSB B: 95% reads, 5% updates
    B,
    /// YCSB C: 100% reads, zipfian keys
    C,
    /// YCSB D: 95% reads of recent keys, 5% inserts
    D,
    /// YCSB E: 95% scans, 5% inserts
    E,
    /// YCSB F: 50% reads, 50% read-modify-writes
    F,
    /// 100% read-modify-writes, uniform keys; with --strong, each is a compare-and-set
    Cas,
    /// 100% transactions (see --txn-writes), uniform keys; needs --strong
    Txn,
    /// 100% updates of one key
    Hot,
    /// Transactions that read the same 8 keys; needs --strong
    TxnRead,
    /// Transactions that compare one shared key and write another; needs --strong
    TxnCompare,
    /// Transactions that write 2 of the same 8 keys; needs --strong
    TxnOverlap,
    /// Transactions that write the same 2 keys; needs --strong
    TxnHot,
    /// 100% increments of one key: a convergent counter in counters/, or a strong key with --strong
    Increment,
    /// 100% increments of convergent counters in counters/, uniform keys
    Counters,
    /// 100% scans (see --scan-length), uniform keys
    Scan,
}

impl Plan {
    /// Returns whether the run needs the namespace [`COUNTER_PREFIX`].
    pub fn has_counters(&self) -> bool {
        !self.load.namespace.is_strong && self.stages.iter().any(|stage| stage.mix.has(Operation::Increment))
    }
}

impl Namespace {
    /// Returns the prefix of the namespace. It is empty if the keys need no settings.
    pub fn prefix(self) -> &'static str {
        match (self.is_strong, self.has_partition_key) {
            (false, false) => "",
            (true, false) => "strong/",
            (false, true) => "grouped/",
            (true, true) => "strong-grouped/",
        }
    }

    /// Returns the command that creates the namespace.
    pub(super) fn command(self) -> String {
        let consistency = if self.is_strong { " --consistency strong" } else { "" };
        let segments = if self.has_partition_key { " --partition-segments 1" } else { "" };
        format!("dunlin namespace set {}{consistency}{segments}", self.prefix())
    }
}

impl Load {
    /// Returns the key with this number: the prefix and 16 more bytes.
    pub(super) fn key(&self, number: u64) -> String {
        self.named_key(format_args!("key{number:013}"))
    }

    /// Returns the key that an increment changes in place of the key with this number, which holds random bytes.
    pub(super) fn counter_key(&self, number: u64) -> String {
        if self.namespace.is_strong { self.named_key("counter") } else { format!("{COUNTER_PREFIX}{number:07}") }
    }

    /// Returns the key with this name in the namespace, and in its partition key if it has one.
    pub(super) fn named_key(&self, name: impl Display) -> String {
        let segment = if self.namespace.has_partition_key { "0/" } else { "" };
        format!("{}{segment}{name}", self.namespace.prefix())
    }
}

impl TransactionShape {
    /// Returns the number of keys in a transaction.
    pub fn keys(self) -> u64 {
        u64::from(self.compares) + u64::from(self.reads) + u64::from(self.writes)
    }
}

impl Workload {
    /// Returns the workload's operation mix and key distribution.
    pub fn parts(self) -> (Mix, Distribution) {
        let mix = |text: &str| text.parse().unwrap_or_else(|_| Mix::only(Operation::Read));
        match self {
            Workload::Put => (Mix::only(Operation::Update), Distribution::Uniform),
            Workload::Get => (Mix::only(Operation::Read), Distribution::Uniform),
            Workload::PutDelete => (mix("update=50,delete=50"), Distribution::Uniform),
            Workload::A => (mix("read=50,update=50"), Distribution::Zipf),
            Workload::B => (mix("read=95,update=5"), Distribution::Zipf),
            Workload::C => (Mix::only(Operation::Read), Distribution::Zipf),
            Workload::D => (mix("read=95,insert=5"), Distribution::Latest),
            Workload::E => (mix("scan=95,insert=5"), Distribution::Zipf),
            Workload::F => (mix("read=50,read-modify-write=50"), Distribution::Zipf),
            Workload::Cas => (Mix::only(Operation::ReadModifyWrite), Distribution::Uniform),
            Workload::Counters => (Mix::only(Operation::Increment), Distribution::Uniform),
            Workload::Increment => (Mix::only(Operation::Increment), Distribution::Single),
            Workload::Txn | Workload::TxnRead | Workload::TxnCompare | Workload::TxnOverlap | Workload::TxnHot => {
                (Mix::only(Operation::Transaction), Distribution::Uniform)
            }
            Workload::Scan => (Mix::only(Operation::Scan), Distribution::Uniform),
            Workload::Hot => (Mix::only(Operation::Update), Distribution::Single),
        }
    }

    /// Returns the keys of each transaction, if the workload determines them.
    pub fn transaction(self) -> Option<TransactionShape> {
        let (compares, reads, writes, among) = match self {
            Workload::TxnRead => (0, 8, 0, Some(8)),
            Workload::TxnCompare => (1, 0, 1, None),
            Workload::TxnOverlap => (0, 0, 2, Some(8)),
            Workload::TxnHot => (0, 0, 2, Some(2)),
            _ => return None,
        };
        Some(TransactionShape { compares, reads, writes, among })
    }

    /// Returns the name on the command line.
    pub fn name(self) -> String {
        name_of(&self)
    }
}

fn name_of(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn workloads_match_ycsb() {
        let texts: Vec<String> = Workload::value_variants()
            .iter()
            .map(|workload| {
                let (mix, distribution) = workload.parts();
                format!("{} {} {}", workload.name(), mix.text(), distribution.text())
            })
            .collect();
        let expected = [
            "put update=1 uniform",
            "get read=1 uniform",
            "put-delete update=50,delete=50 uniform",
            "a read=50,update=50 zipf",
            "b read=95,update=5 zipf",
            "c read=1 zipf",
            "d read=95,insert=5 latest",
            "e scan=95,insert=5 zipf",
            "f read=50,read-modify-write=50 zipf",
            "cas read-modify-write=1 uniform",
            "txn transaction=1 uniform",
            "hot update=1 single",
            "txn-read transaction=1 uniform",
            "txn-compare transaction=1 uniform",
            "txn-overlap transaction=1 uniform",
            "txn-hot transaction=1 uniform",
            "increment increment=1 single",
            "counters increment=1 uniform",
            "scan scan=1 uniform",
        ];
        assert_eq!(texts, expected);
    }
}
