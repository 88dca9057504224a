//! The steps and requests that both scenarios share.

use crate::live::cluster::link::Link;
use crate::live::cluster::local::Topology;
use crate::live::faults::network;
use crate::live::harness::{Fraction, Harness};
use dunlin_client::{Client, Request, Response};
use std::time::Duration;

/// A link with a round-trip time of 60 ms and 50 Mbit/s.
pub(super) const WAN: Link =
    Link { delay: Duration::from_millis(30), bytes_per_second: Some(50_000_000 / 8), ..Link::HEALTHY };

/// The number of keys that a scenario may write.
pub(super) const KEYS: usize = 42;

pub(super) fn key(number: usize) -> Vec<u8> {
    format!("sites/{number}").into_bytes()
}

/// Fills the cluster with the usual load, and then slows down the links between its zones.
pub(super) async fn prepare(harness: &mut Harness, topology: Topology) -> Result<Client, String> {
    harness.start_load(Fraction::WHOLE);
    harness.finish_load().await;
    network::connect_zones(harness, topology, WAN)?;
    harness.cluster.client()
}

/// Sends a request once. Any status but 2xx is an error.
pub(super) async fn send(client: &Client, node: usize, request: Request) -> Result<Response, String> {
    let what = format!("{} {} at node{}", request.method, request.path, node + 1);
    match client.send(request.at(node)).await {
        Ok(response) if response.status.is_success() => Ok(response),
        Ok(response) => Err(format!("{what}: {} {}", response.status, String::from_utf8_lossy(&response.body))),
        Err(error) => Err(format!("{what}: {error}")),
    }
}

/// Deletes the scenario's keys, because the final checks know only those of the usual load, and runs these checks.
pub(super) async fn finish(harness: &mut Harness, client: &Client) -> Result<(), String> {
    let healed_ms = network::heal(harness)?;
    for number in 0..KEYS {
        let delete = Request::delete(&key(number)).query("r", "all").query("timeout", "30s");
        send(client, 0, delete).await.map_err(|why| harness.fail_cluster(why))?;
    }
    harness.finish_and_verify(healed_ms).await
}
