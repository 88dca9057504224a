//! Measures the requests within one partition key, and checks that they involve only its replicas.

use crate::checkers::{Property, Violation};
use crate::config::{STRONG_PREFIX, StrongWorkload};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::run::scaling::{self, Cost};
use crate::run::script::run_script;
use crate::run::simulation::{STARTUP_TIME, Simulation};
use crate::workload::{JobError, NodeIo};
use dunlin_core::listing::{ListDetail, ListingMode, Pager};
use dunlin_core::node::{Watch, WatchEvent, WatchStart};
use dunlin_core::replication::{Options, OtherWriters, WatchedPrefixes};
use dunlin_model::base::Random;
use dunlin_model::filter::Filter;
use dunlin_store::KeyQuery;
use std::time::Duration;

const PARTITIONS: u32 = 32;

/// The number of keys with the prefix, and their value.
const KEYS: usize = 5;
const VALUE: &str = "value";

/// The number of measured queries. Their cost varies, because simulated stores are slow or lack an index at random.
const QUERIES: usize = 30;

/// The kinds of messages that serve reads and writes.
const REQUEST_KINDS: [&str; 6] =
    ["forward", "forward response", "read", "read response", "replicate", "replicate response"];

/// The kinds of messages that are measured in addition to [`REQUEST_KINDS`].
const PREFIX_KINDS: [&str; 5] = ["list", "list response", "strong", "strong response", "watch"];

/// The time for the messages that follow a response.
const SETTLE_TIME: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy)]
enum Request {
    Listing,
    Query,
    ExclusiveTransaction,
    Watch,
}

/// Returns the cost of each kind of request for `prefix`, at a node without a replica. `prefix` is one segment below
/// `probe/` for eventual keys, or below `strong/`.
///
/// Returns an error if a request sends a message to another node than the replicas, or if it fails while only a
/// majority of the replicas is reachable.
pub fn partition_key_costs(nodes: usize, prefix: &'static str) -> Result<Vec<(String, Cost)>, Vec<Violation>> {
    let mut random = Random::from_seed(1);
    let mut config = scaling::config(&mut random, nodes, PARTITIONS);
    let mut requests = vec![Request::Listing, Request::Query];
    if prefix.starts_with(STRONG_PREFIX) {
        config.strong = Some(StrongWorkload { keys: 0, clients: 0, operations: 0, transactions: 0.0 });
        requests.push(Request::ExclusiveTransaction);
    }
    // A node keeps polling for some time after a watch, which would add to the cost of later requests.
    requests.push(Request::Watch);
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start_nodes();
    simulation.run_for(STARTUP_TIME);
    simulation.finish_strong_namespace();
    measure(&mut simulation, prefix, &requests).ok_or_else(|| simulation.world.cx.violations().to_vec())
}

fn measure(simulation: &mut Simulation, prefix: &'static str, requests: &[Request]) -> Option<Vec<(String, Cost)>> {
    let nodes = &simulation.world.nodes;
    let layout = nodes.newest_layout();
    let partition = nodes[0].view()?.layouts.partition_of_prefix(prefix.as_bytes())?;
    let (replicas, mut others): (Vec<usize>, Vec<usize>) =
        (0..nodes.len()).partition(|node| layout.is_primary(partition, nodes[*node].id()));
    let gateway = others.pop()?;
    simulation.world.clients.avoid(&[replicas.as_slice(), &others].concat());
    run_script(simulation, "writing", async move |cluster| {
        for number in 0..KEYS {
            let name = format!("{prefix}{number}");
            let put = async |node: NodeIo| {
                node.write(&node.key(name.as_bytes()), Some(VALUE.into()), None, Options::default()).await
            };
            cluster.until_success(put).await;
        }
        Ok(())
    })?;
    simulation.run_for(SETTLE_TIME);
    simulation.world.transport.take_sent();
    let mut costs = Vec::new();
    for &request in requests {
        let repetitions = if matches!(request, Request::Query) { QUERIES } else { 1 };
        for _ in 0..repetitions {
            execute(simulation, request, prefix)?;
        }
        simulation.run_for(SETTLE_TIME);
        let sent = simulation.world.transport.take_sent();
        let mut cost = Cost::default();
        for kind in REQUEST_KINDS.iter().chain(&PREFIX_KINDS) {
            let Some(traffic) = sent.get(kind) else { continue };
            cost.add(traffic, repetitions as f64);
            if others.iter().any(|node| traffic.receivers.contains(node)) {
                let detail = format!("{request:?} at node {gateway} for {replicas:?} sent {kind}: {traffic:?}");
                simulation.world.cx.fail(Property::BoundedWork, detail);
            }
        }
        costs.push((format!("{request:?}"), cost));
    }
    for &node in others.iter().chain(replicas.first()) {
        simulation.world.kill(node);
    }
    simulation.run_for(STARTUP_TIME);
    for &request in requests {
        execute(simulation, request, prefix)?;
    }
    Some(costs)
}

fn execute(simulation: &mut Simulation, request: Request, prefix: &'static str) -> Option<()> {
    run_script(simulation, &format!("{request:?}"), async move |cluster| {
        match count_keys(&cluster.connect_to_any()?, request, prefix).await? {
            KEYS => Ok(()),
            found => Err(Violation::new(Property::ReadYourWrites, format!("found {found} of {KEYS} keys")).into()),
        }
    })
}

async fn count_keys(node: &NodeIo, request: Request, prefix: &'static str) -> Result<usize, JobError> {
    let list = async |filter, mode| {
        let query = KeyQuery { prefix: prefix.into(), filter, ..KeyQuery::default() };
        let mut pager = Pager::new(query, ListDetail::Summary, mode, Options::default());
        let mut found = 0;
        loop {
            let page = pager.next_page(&node.page(), 2 * KEYS).await?;
            found += page.items.len();
            if page.next.is_none() {
                return Ok(found);
            }
        }
    };
    match request {
        Request::Listing => list(None, ListingMode::Committed).await,
        Request::Query => {
            let filter = Filter { value: Some(VALUE.into()), conditions: Vec::new() };
            list(Some(filter.into()), ListingMode::Committed).await
        }
        Request::ExclusiveTransaction => {
            let id = node.begin(prefix.as_bytes(), OtherWriters::Fail).await?;
            let found = list(None, ListingMode::Transaction { id, user: String::new() }).await?;
            node.commit(id).await?;
            Ok(found)
        }
        Request::Watch => {
            let mut watch = Watch::new(WatchedPrefixes::new([prefix]), WatchStart::ExistingKeys);
            let mut events = Vec::new();
            while !events.contains(&WatchEvent::Synced) {
                events.extend(watch.next(node, Options::default().timeout_ms).await.map_err(JobError::Failed)?);
            }
            Ok(events.iter().filter(|event| matches!(event, WatchEvent::Changed(..))).count())
        }
    }
}
