//! The sharding file, which names the static shards of a cluster and the HTTP addresses of their nodes.

use anyhow::{Result, anyhow};
use dunlin_host::settings::{HostPort, HostPortError};
use dunlin_model::base::NodeId;
use dunlin_model::ring::{MAX_REPLICAS, ReplicaGroup};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use toml::Spanned;

/// A valid sharding file: it has at least one shard, equally large shards, and no duplicates.
#[derive(Debug)]
pub struct ShardingFile {
    shards: Vec<Shard>,
    /// The value of `defaults.sloppy` in a new cluster.
    pub(crate) sloppy: bool,
}

#[derive(Debug)]
struct Shard {
    name: String,
    index: u32,
    nodes: Vec<ShardNode>,
}

/// A node in a sharding file.
#[derive(Debug)]
pub(crate) struct ShardNode {
    /// The node's HTTP address.
    pub(crate) address: HostPort,
    /// The position of the address as `FILE:LINE`, for error messages.
    pub(crate) position: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileSyntax {
    #[serde(default)]
    sloppy: bool,
    #[serde(default)]
    shard: Vec<ShardSyntax>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ShardSyntax {
    name: Spanned<String>,
    idx: Spanned<u32>,
    address: Spanned<String>,
    replicas: Option<Spanned<Vec<Spanned<String>>>>,
}

/// Validates the shards of one file in order.
struct Parser<'a> {
    path: &'a Path,
    text: &'a str,
    /// The line of each name, index and address so far.
    seen: BTreeMap<String, usize>,
}

impl ShardingFile {
    /// Reads and validates a file. An error starts with the file and, if it has one, the line.
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let text = dunlin_host::text::read_text(path).map_err(|error| anyhow!("{}: {error}", path.display()))?;
        Self::parse(path, &text)
    }

    /// Validates the contents of the file at `path`. An error starts with `FILE:LINE`.
    pub fn parse(path: &Path, text: &str) -> Result<Self> {
        let mut parser = Parser { path, text, seen: BTreeMap::new() };
        let file: FileSyntax = toml::from_str(text)
            .map_err(|error| parser.error(error.span().map_or(0, |span| span.start), error.message()))?;
        let mut shards: Vec<Shard> = Vec::new();
        for shard in &file.shard {
            shards.push(parser.shard(shard, shards.first())?);
        }
        if shards.is_empty() {
            return Err(parser.error(0, "the file has no [[shard]] table"));
        }
        Ok(Self { shards, sloppy: file.sloppy })
    }

    /// Returns all nodes in the order of the file.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &ShardNode> {
        self.shards.iter().flat_map(|shard| &shard.nodes)
    }

    /// Returns the number of nodes in each shard, which is the replication factor.
    pub(crate) fn replicas(&self) -> usize {
        self.shards.first().map_or(0, |shard| shard.nodes.len())
    }

    /// Returns the shards as replica groups. `ids` has the id of each node, in the order of the file.
    pub fn groups(&self, ids: impl IntoIterator<Item = NodeId>) -> Vec<ReplicaGroup> {
        let mut ids = ids.into_iter();
        let group = |shard: &Shard| ReplicaGroup {
            name: shard.name.clone(),
            index: shard.index,
            nodes: ids.by_ref().take(shard.nodes.len()).collect(),
        };
        self.shards.iter().map(group).collect()
    }

    /// Describes what the failure of a node means for shards of this size.
    pub(crate) fn fault_tolerance(&self) -> String {
        let size = match self.replicas() {
            1 => {
                "Each shard has one node, so its keys are unavailable while that node is down and are lost with its disk."
            }
            2 if self.sloppy => {
                "Each shard has two nodes. While one is down, the shard serves sloppy reads and writes, but no strong \
                 keys, conditional writes or large values. With three nodes, a shard serves all requests while one is down."
            }
            2 => {
                "Each shard has two nodes. While one is down, the shard serves reads, and writes with sloppy=true or w=1, \
                 but no strong keys, conditional writes or large values. With three nodes, a shard serves all requests while one is down."
            }
            nodes => return format!("Each shard has {nodes} nodes, and serves all requests while a majority is up."),
        };
        let has_no_fallback = self.shards.len() == 1 && self.replicas() == 2;
        let fallback = " Sloppy writes need a node of another shard, and this cluster has only one shard.";
        format!("{size}{}", if has_no_fallback { fallback } else { "" })
    }
}

impl Parser<'_> {
    fn shard(&mut self, shard: &ShardSyntax, first: Option<&Shard>) -> Result<Shard> {
        let name = shard.name.get_ref().clone();
        let index = *shard.idx.get_ref();
        ReplicaGroup::check_name(&name).map_err(|error| self.error(shard.name.span().start, error))?;
        self.check_unique(shard.name.span().start, format!("name {name:?}"))?;
        self.check_unique(shard.idx.span().start, format!("idx {index}"))?;
        let others = shard.replicas.iter().flat_map(|replicas| replicas.get_ref());
        let nodes = std::iter::once(&shard.address).chain(others).map(|address| self.node(address));
        let nodes: Vec<ShardNode> = nodes.collect::<Result<_, _>>()?;
        let offset = shard.replicas.as_ref().map_or(shard.address.span(), Spanned::span).start;
        let size = format!("shard {name:?} has {} node(s)", nodes.len());
        if let Some(Shard { name, nodes, .. }) = first.filter(|first| first.nodes.len() != nodes.len()) {
            let rule = "every shard needs the same number of replicas";
            return Err(self.error(offset, format!("{size}, but shard {name:?} has {}; {rule}", nodes.len())));
        }
        if nodes.len() > MAX_REPLICAS {
            return Err(self.error(offset, format!("{size}; at most {MAX_REPLICAS} are allowed")));
        }
        Ok(Shard { name, index, nodes })
    }

    fn node(&mut self, text: &Spanned<String>) -> Result<ShardNode> {
        let offset = text.span().start;
        let address: HostPort = text.get_ref().parse().map_err(|error: HostPortError| self.error(offset, error))?;
        if address.ip().is_some_and(|ip| ip.is_unspecified()) {
            return Err(self.error(offset, format!("{address} identifies no machine; use the node's own address")));
        }
        self.check_unique(offset, format!("address {}", normalized(&address)))?;
        Ok(ShardNode { address, position: self.position(offset) })
    }

    fn check_unique(&mut self, offset: usize, item: String) -> Result<()> {
        if let Some(line) = self.seen.get(&item) {
            return Err(self.error(offset, format!("duplicate {item}, first used on line {line}")));
        }
        self.seen.insert(item, self.line(offset));
        Ok(())
    }

    fn line(&self, offset: usize) -> usize {
        1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
    }

    fn position(&self, offset: usize) -> String {
        format!("{}:{}", self.path.display(), self.line(offset))
    }

    fn error(&self, offset: usize, message: impl Display) -> anyhow::Error {
        anyhow!("{}: {message}", self.position(offset))
    }
}

/// Returns one spelling for all spellings of an address that need no name server to be recognized as equal.
pub(super) fn normalized(address: &HostPort) -> String {
    match address.ip() {
        Some(ip) => std::net::SocketAddr::new(ip, address.port()).to_string(),
        None if address.host().eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{}", address.port()),
        None => address.to_string().to_ascii_lowercase(),
    }
}
