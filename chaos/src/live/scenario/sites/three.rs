//! Three zones with one replica each: the round trips of each kind of request, and puts beside uploads.

use super::clients::{KEYS, WAN, finish, key, prepare, send};
use crate::live::cluster::local::Topology;
use crate::live::harness::Harness;
use dunlin_client::{Client, HeaderName, Request, Response};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};

const SITES: Topology = Topology::THREE_SITES;
const UPLOADS: usize = 4;
const UPLOAD_BYTES: usize = 8 << 20;
const PUT_BYTES: usize = 100_000;

/// Builds a request from a key and the response to a read of that key.
type Build = fn(&[u8], &Response) -> Request;

/// The measured requests, with the number of round trips between zones that the median may take.
const REQUESTS: [(&str, u32, Build); 8] = [
    ("default GET", 1, |key, _| Request::get(key)),
    ("GET r=1", 0, |key, _| Request::get(key).query("r", "1")),
    ("PUT w=1&r=1", 0, |key, _| Request::put(key, "a").query("w", "1").query("r", "1")),
    ("PUT r=1", 1, |key, _| Request::put(key, "b").query("r", "1")),
    ("PUT with a context", 2, |key, read| Request::put(key, "c").context(read.context().unwrap_or_default())),
    ("default PUT", 2, |key, _| Request::put(key, "d")),
    // The proposer of each partition first needs a ballot (prepare rule).
    ("first If-Match PUT", 5, |key, read| put_if_match(key, "e", read)),
    ("If-Match PUT", 4, |key, read| put_if_match(key, "f", read)),
];

fn put_if_match(key: &[u8], value: &'static str, read: &Response) -> Request {
    Request::put(key, value).header(HeaderName::from_static("if-match"), read.header("etag").unwrap_or_default())
}

pub(crate) async fn three_sites(harness: &mut Harness) -> Result<(), String> {
    let client = prepare(harness, SITES).await?;
    check_requests(harness, &client).await.map_err(|why| harness.fail_cluster(why))?;
    finish(harness, &client).await
}

async fn check_requests(harness: &mut Harness, client: &Client) -> Result<(), String> {
    for number in 0..KEYS {
        send(client, number % SITES.nodes, Request::put(&key(number), "first").query("w", "all")).await?;
    }
    for (name, round_trips, build) in REQUESTS {
        let median = median_latency(client, build).await?;
        let summary = format!("{name}: the median is {median:.1?}, and the limit is {round_trips} round trips");
        harness.log_event(&summary);
        // The remainder of less than one round trip is processing time.
        if median >= 2 * WAN.delay * (round_trips + 1) {
            harness.report.violations.push(summary);
        }
    }
    check_reads_stay_in_zone(harness, client).await?;
    put_beside_uploads(harness, client).await
}

async fn median_latency(client: &Client, build: Build) -> Result<Duration, String> {
    let mut latencies = Vec::new();
    for number in 0..KEYS {
        let key = key(number);
        let node = number % SITES.nodes;
        let read = send(client, node, Request::get(&key).query("r", "all")).await?;
        let started = Instant::now();
        send(client, node, build(&key, &read)).await?;
        latencies.push(started.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[KEYS / 2])
}

/// Checks the trace of each read, because a median hides the few reads that leave the zone.
async fn check_reads_stay_in_zone(harness: &mut Harness, client: &Client) -> Result<(), String> {
    for number in 0..KEYS {
        let node = number % SITES.nodes;
        let read = send(client, node, Request::get(&key(number)).query("r", "1").query("explain", "1")).await?;
        let trace = read.header("dunlin-explain").ok_or("a response has no trace")?;
        let remote = Vec::from_iter((0..SITES.nodes).filter(|other| SITES.zone_of(*other) != SITES.zone_of(node)));
        if harness.names(&remote).iter().any(|name| trace.contains(name)) {
            harness.report.violations.push(format!("GET r=1 at node{} left the zone: {trace}", node + 1));
        }
    }
    Ok(())
}

/// Sends all requests to one node, so that they compete for the same links.
async fn put_beside_uploads(harness: &mut Harness, client: &Client) -> Result<(), String> {
    let value = bytes::Bytes::from_iter((0..UPLOAD_BYTES).map(|_| harness.random.below(256) as u8));
    let started = Instant::now();
    let duration = harness.fault_duration();
    let write = async |keys: std::ops::Range<usize>, bytes: usize| {
        let mut count = 0;
        for number in keys.cycle().take_while(|_| started.elapsed() < duration) {
            send(client, 0, Request::put(&key(number), value.slice(..bytes))).await?;
            count += 1;
        }
        Ok::<usize, String>(count)
    };
    let uploads = try_join_all((0..UPLOADS).map(|number| write(number..number + 1, UPLOAD_BYTES)));
    let (uploads, puts) = tokio::try_join!(uploads, write(UPLOADS..KEYS, PUT_BYTES))?;
    let rate = (uploads.iter().sum::<usize>() * UPLOAD_BYTES * 8) as f64 / started.elapsed().as_secs_f64() / 1e6;
    harness.log_event(&format!("{puts} puts of {PUT_BYTES} bytes succeeded beside uploads at {rate:.0} Mbit/s"));
    Ok(())
}
