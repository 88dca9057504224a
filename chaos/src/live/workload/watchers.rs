//! Watchers that keep copies of a prefix, and the comparison of those copies with the store.

use bytes::Bytes;
use dunlin_api::{Item, Page};
use dunlin_client::{Cluster, InDoubt, Method, Request, RetryPolicy, Watch, WatchEvent, WatchOptions};
use dunlin_model::base::Random;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::watch as latest;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) const WATCHED_PREFIX: &str = "watched/";

/// The number of watched keys. Most are written at most once per fault, so a later write does not hide a missed one.
const KEYS: u64 = 900;

/// Time allowed for the watchers to become equal to the store.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The write time and the number of siblings of each key.
type Contents = BTreeMap<Bytes, String>;

/// A watcher's map, and the number of its resets.
type WatchedMap = latest::Receiver<(Contents, usize)>;

/// Running watchers. Dropping it stops them.
pub(crate) struct Watchers {
    cluster: Cluster,
    copies: Vec<WatchedMap>,
    tasks: JoinSet<()>,
}

impl Watchers {
    /// Starts `count` watchers. The client uses its nodes in turn.
    pub(crate) async fn start(cluster: &Cluster, count: usize) -> Result<Watchers, String> {
        let mut tasks = JoinSet::new();
        let mut copies = Vec::new();
        for _ in 0..count {
            let options = WatchOptions { initial: true, ..WatchOptions::default() };
            let watch =
                Watch::start(cluster, WATCHED_PREFIX.as_bytes(), options).await.map_err(|error| error.to_string())?;
            let (sender, copy) = latest::channel((Contents::new(), 0));
            tasks.spawn(apply_events(watch, sender));
            copies.push(copy);
        }
        Ok(Watchers { cluster: cluster.clone(), copies, tasks })
    }

    /// Waits until all copies equal the store. Returns a summary, or the remaining difference.
    pub(crate) async fn compare(&self) -> Result<String, String> {
        let started = Instant::now();
        loop {
            let store = list(&self.cluster).await.filter(|store| !store.is_empty());
            let difference = match &store {
                None => Some("the listing failed or has no keys".to_owned()),
                Some(store) => self.copies.iter().find_map(|copy| {
                    let contents = &copy.borrow().0;
                    let key = store.keys().chain(contents.keys()).find(|key| store.get(*key) != contents.get(*key))?;
                    Some(format!(
                        "a watcher has {key:?} as {:?}, but the store as {:?}",
                        contents.get(key),
                        store.get(key)
                    ))
                }),
            };
            match difference {
                None => {
                    let resets: Vec<usize> = self.copies.iter().map(|copy| copy.borrow().1).collect();
                    let keys = store.map_or(0, |store| store.len());
                    return Ok(format!("all watchers have the store's {keys} keys; their resets so far: {resets:?}"));
                }
                Some(difference) if started.elapsed() >= CONVERGENCE_TIMEOUT => return Err(difference),
                Some(_) => sleep(Duration::from_millis(200)).await,
            }
        }
    }

    /// Stops the watchers and deletes their keys, because the final checks count only the keys of the usual load.
    pub(crate) async fn delete_keys(mut self) -> Result<(), String> {
        self.tasks.shutdown().await;
        let cluster =
            self.cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() });
        for key in list(&cluster).await.ok_or("cannot list the watched keys")?.keys() {
            cluster.send(Request::delete(key).query("r", "all")).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Returns one of the watched keys.
pub(crate) fn random_key(random: &mut Random) -> Vec<u8> {
    format!("{WATCHED_PREFIX}{}", random.below(KEYS)).into_bytes()
}

/// Returns a put or a delete of a watched key.
pub(crate) fn random_write(random: &mut Random) -> Request {
    let key = random_key(random);
    if random.chance(0.3) { Request::delete(&key) } else { Request::put(&key, "x") }
}

fn state_of(item: &Item) -> String {
    format!("{} with {} siblings", item.modified, item.siblings)
}

async fn apply_events(mut watch: Watch, copy: latest::Sender<(Contents, usize)>) {
    while let Ok(event) = watch.next().await {
        copy.send_modify(|(contents, resets)| match event {
            WatchEvent::Put { key, item, .. } => _ = contents.insert(key, state_of(&item)),
            WatchEvent::Delete { key } => _ = contents.remove(&key),
            WatchEvent::Reset => {
                *contents = Contents::new();
                *resets += 1;
            }
            WatchEvent::Synced | WatchEvent::Disconnected => {}
        });
    }
}

/// Lists the watched keys, or returns `None` if that fails or takes more than one page.
async fn list(cluster: &Cluster) -> Option<Contents> {
    let request =
        Request::raw(Method::GET, "/kv").query("prefix", WATCHED_PREFIX).query("limit", "1000").query("r", "all");
    let page = cluster.send(request).await.ok()?.parse::<Page>().ok().filter(|page| page.next.is_none())?;
    let entry = |item: &Item| Some((Bytes::from(item.key_bytes()?), state_of(item)));
    page.items.iter().map(entry).collect()
}
