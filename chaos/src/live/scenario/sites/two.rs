//! Two zones with three replicas each, which serve `local_quorum` while the link between them is cut.

use super::clients::{KEYS, WAN, finish, key, prepare, send};
use crate::live::cluster::local::Topology;
use crate::live::faults::{network, process};
use crate::live::harness::Harness;
use dunlin_client::{Client, Method, Request, Security};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const SITES: Topology = Topology::TWO_SITES;

/// Time allowed for a restart. A node waits five seconds for the peers that it cannot reach.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn two_sites(harness: &mut Harness) -> Result<(), String> {
    let client = prepare(harness, SITES).await?;
    cut_and_reconnect(harness, &client).await.map_err(|why| harness.fail_cluster(why))?;
    finish(harness, &client).await
}

async fn cut_and_reconnect(harness: &mut Harness, client: &Client) -> Result<(), String> {
    let zones = [0, 1].map(|zone| SITES.nodes_in(zone));
    let [east, west] = zones.each_ref().map(Vec::as_slice);
    // With authentication on, a zone without a majority serves only the keys for which an admin has chosen this.
    let settings = r#"{"r": "local_quorum", "w": "local_quorum"}"#;
    send(client, 0, Request::raw(Method::PUT, "/admin/namespaces/sites/").body(settings)).await?;
    network::cut_off(harness, east)?;
    check_zones(harness, client, [east, west], "after the cut", harness.fault_duration()).await?;
    network::wait_for_detection(harness, east).await?;
    check_zones(harness, client, [east, west], "after failure detection", Duration::ZERO).await?;
    process::kill(harness, &east[..1])?;
    check_zones(harness, client, [&east[1..], west], "with a node down", Duration::ZERO).await?;
    process::restart(harness, &east[..1])?;
    // A zone that restarts without a majority serves only clients with credentials.
    let client = &enable_authentication(harness, client, west[0]).await?;
    process::kill(harness, west)?;
    process::restart(harness, west)?;
    wait_for_readiness(harness).await?;
    let phase = "after the restart of a node and of a zone";
    check_zones(harness, client, [east, west], phase, Duration::ZERO).await?;

    let healed_ms = network::connect_zones(harness, SITES, WAN)?;
    disable_authentication(client, west[0]).await?;
    harness.wait_until_ready().await?;
    harness.wait_for_convergence(healed_ms).await;
    for number in 0..KEYS {
        expect(client, number % SITES.nodes, number, phase).await?;
    }
    Ok(())
}

/// Creates the first token in the zone of `node`, and returns a client that uses it.
async fn enable_authentication(harness: &Harness, client: &Client, node: usize) -> Result<Client, String> {
    let create = Request::raw(Method::POST, "/admin/tokens").body(r#"{"grants": [{"role": "admin"}]}"#);
    let response = client.send(create.at(node)).await.map_err(|error| error.to_string())?;
    // No majority can confirm the token, so it is part of the error.
    let token = response.problem().and_then(|problem| problem.token).ok_or("the response has no token")?;
    let security = Security::default().token(&token).map_err(|error| error.to_string())?;
    Client::with_security(harness.cluster.urls(), security).map_err(|error| error.to_string())
}

/// Lets the anonymous checks continue, once the zones have reconnected.
async fn disable_authentication(client: &Client, node: usize) -> Result<(), String> {
    let started = Instant::now();
    let disable = Request::raw(Method::PUT, "/admin/auth").body(r#"{"enabled": false}"#);
    while let Err(why) = send(client, node, disable.clone()).await {
        if started.elapsed() >= READY_TIMEOUT {
            return Err(why);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_readiness(harness: &Harness) -> Result<(), String> {
    let started = Instant::now();
    for node in 0..SITES.nodes {
        while let Err(why) = harness.probe().ready(node).await {
            if started.elapsed() >= READY_TIMEOUT {
                return Err(format!("node{} is not ready during the partition: {why}", node + 1));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// In both zones, writes the same keys and reads each through another node, at least once and for `duration`.
async fn check_zones(
    harness: &mut Harness,
    client: &Client,
    zones: [&[usize]; 2],
    phase: &str,
    duration: Duration,
) -> Result<(), String> {
    let started = Instant::now();
    let check_zone = async |nodes: &[usize]| {
        let mut count = 0;
        while count < KEYS || started.elapsed() < duration {
            let [writer, reader] = [0, 1].map(|offset| nodes[(count + count / KEYS + offset) % nodes.len()]);
            let value = format!("{phase}: write {count} at node{}", writer + 1);
            let put = Request::put(&key(count % KEYS), value.clone());
            send(client, writer, put.query("w", "local_quorum").query("r", "local_quorum")).await?;
            expect(client, reader, count % KEYS, &value).await?;
            count += 1;
        }
        Ok::<usize, String>(count)
    };
    let counts = try_join_all(zones.map(check_zone)).await.map_err(|why| format!("{phase}: {why}"))?;
    harness.log_event(&format!("{phase}: the zones read back {counts:?} writes"));
    Ok(())
}

/// Checks that the value of a key starts with `prefix`.
async fn expect(client: &Client, node: usize, number: usize, prefix: &str) -> Result<(), String> {
    let value = send(client, node, Request::get(&key(number)).query("r", "local_quorum")).await?.body;
    if value.starts_with(prefix.as_bytes()) {
        Ok(())
    } else {
        Err(format!("node{} returned {value:?}; expected {prefix:?}", node + 1))
    }
}
