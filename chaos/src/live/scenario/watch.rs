//! The scenario that compares the maps of watchers with the store after each kind of fault.

use crate::live::faults::{admin, network, process};
use crate::live::harness::Harness;
use bytes::Bytes;
use dunlin_api::{Item, Page};
use dunlin_client::{Cluster, InDoubt, Method, Request, RetryPolicy, Watch, WatchEvent, WatchOptions};
use dunlin_model::base::Random;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::watch as latest;
use tokio::task::JoinSet;
use tokio::time::sleep;

const PREFIX: &str = "watched/";

/// The number of watched keys. Most are written at most once per fault, so a later write does not hide a missed one.
const KEYS: u64 = 900;

/// Pause between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The duration of each fault, which exceeds the failure detection time. Writes run a third of it before and after.
const STEP_TIME: Duration = Duration::from_secs(6);

/// Time allowed for the watchers to become equal to the store.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The write time and the number of siblings of each key.
type Contents = BTreeMap<Bytes, String>;

/// A watcher's map, and the number of its resets.
type WatchedMap = latest::Receiver<(Contents, usize)>;

#[derive(Debug, Clone, Copy)]
enum Step {
    Kill,
    Partition,
    Pause,
    KillAll,
    ChangeLayout,
}

/// Runs one watcher per node. The layout changes only if there are more nodes than replicas.
pub(super) async fn watch(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    let urls: Vec<String> = harness.cluster.nodes.iter().map(|node| node.url()).collect();
    let cluster = Cluster::connect(urls.clone()).await.map_err(|error| error.to_string())?;
    let (mut watchers, mut copies, mut healed_ms) = (JoinSet::new(), Vec::new(), 0);
    for _ in &urls {
        // The client uses its nodes in turn.
        let options = WatchOptions { initial: true, ..WatchOptions::default() };
        let watch = Watch::start(&cluster, PREFIX.as_bytes(), options).await.map_err(|error| error.to_string())?;
        let (sender, copy) = latest::channel((Contents::new(), 0));
        watchers.spawn(apply_events(watch, sender));
        copies.push(copy);
    }
    let layout_change = (urls.len() > harness.cluster.replicas).then_some(Step::ChangeLayout);
    for step in [Step::Kill, Step::Partition, Step::Pause, Step::KillAll].into_iter().chain(layout_change) {
        let mut writer = JoinSet::new();
        writer.spawn(write(cluster.clone(), harness.random.fork()));
        healed_ms = disturb(harness, step).await?;
        harness.wait_until_ready().await?;
        sleep(STEP_TIME / 3).await;
        writer.shutdown().await;
        match compare(&cluster, &copies).await {
            Ok(summary) => _ = harness.log_event(&format!("after {step:?}: {summary}")),
            Err(difference) => harness.report.violations.push(format!("after {step:?}: {difference}")),
        }
    }
    watchers.shutdown().await;
    // The final checks count the keys, and know only those of the usual load.
    harness.wait_for_handoff(healed_ms).await;
    delete_all(&cluster).await.map_err(|why| harness.fail_cluster(why))?;
    harness.finish_and_verify(healed_ms).await
}

async fn delete_all(cluster: &Cluster) -> Result<(), String> {
    let cluster = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() });
    for key in list(&cluster).await.ok_or("cannot list the watched keys")?.keys() {
        cluster.send(Request::delete(key).query("r", "all")).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Injects and heals one fault. Returns the run time at which it ended.
async fn disturb(harness: &mut Harness, step: Step) -> Result<u64, String> {
    let (all, victim): (Vec<usize>, _) = ((0..harness.cluster.nodes.len()).collect(), harness.any_node());
    sleep(STEP_TIME / 3).await;
    match step {
        Step::Kill => process::kill(harness, &[victim])?,
        Step::Partition => network::cut_off(harness, &[victim])?,
        Step::Pause => process::pause(harness, victim)?,
        Step::KillAll => {
            process::kill(harness, &all)?;
            // The clients of the usual load give up if no node is up. Let them retry instead.
            harness.load.tracker.mark_ready(0);
        }
        Step::ChangeLayout => {
            let name = harness.names(&[victim]).join("");
            for change in ["leave", "join"] {
                let version = admin::apply(harness, 0, &[change, &name]).await?;
                admin::wait_for_layout(harness, version).await?;
            }
            return Ok(harness.log_event("layout changes finished"));
        }
    }
    sleep(STEP_TIME).await;
    match step {
        Step::Partition => network::heal(harness),
        Step::KillAll => process::restart(harness, &all),
        _ => process::recover(harness, victim),
    }
}

/// Writes and deletes random keys. Failures do not matter, because the watchers are compared with the store.
async fn write(cluster: Cluster, mut random: Random) {
    loop {
        let key = format!("{PREFIX}{}", random.below(KEYS));
        let request =
            if random.chance(0.3) { Request::delete(key.as_bytes()) } else { Request::put(key.as_bytes(), "x") };
        let _ = cluster.send(request).await;
        sleep(WRITE_INTERVAL).await;
    }
}

fn state_of(item: &Item) -> String {
    format!("{} with {} siblings", item.modified, item.siblings)
}

async fn apply_events(mut watch: Watch, copy: latest::Sender<(Contents, usize)>) {
    while let Ok(event) = watch.next().await {
        copy.send_modify(|(contents, resets)| match event {
            WatchEvent::Put { key, item, .. } => _ = contents.insert(key, state_of(&item)),
            WatchEvent::Delete { key } => _ = contents.remove(&key),
            WatchEvent::Reset => (*contents, *resets) = (Contents::new(), *resets + 1),
            WatchEvent::Synced => {}
        });
    }
}

/// Lists the watched keys, or returns `None` if that fails or takes more than one page.
async fn list(cluster: &Cluster) -> Option<Contents> {
    let request = Request::raw(Method::GET, "/kv").query("prefix", PREFIX).query("limit", "1000").query("r", "all");
    let page = cluster.send(request).await.ok()?.parse::<Page>().ok().filter(|page| page.next.is_none())?;
    let entry = |item: &Item| Some((Bytes::from(item.key_bytes()?), state_of(item)));
    page.items.iter().map(entry).collect()
}

/// Waits until all copies equal the store. Returns a summary, or the remaining difference.
async fn compare(cluster: &Cluster, copies: &[WatchedMap]) -> Result<String, String> {
    let started = Instant::now();
    loop {
        let store = list(cluster).await.filter(|store| !store.is_empty());
        let difference = match &store {
            None => Some("the listing failed or has no keys".to_owned()),
            Some(store) => copies.iter().find_map(|copy| {
                let contents = &copy.borrow().0;
                let key = store.keys().chain(contents.keys()).find(|key| store.get(*key) != contents.get(*key))?;
                Some(format!("a watcher has {key:?} as {:?}, but the store as {:?}", contents.get(key), store.get(key)))
            }),
        };
        match difference {
            None => {
                let resets: Vec<usize> = copies.iter().map(|copy| copy.borrow().1).collect();
                let keys = store.map_or(0, |store| store.len());
                return Ok(format!("all watchers have the store's {keys} keys; their resets so far: {resets:?}"));
            }
            Some(difference) if started.elapsed() >= CONVERGENCE_TIMEOUT => return Err(difference),
            Some(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}
