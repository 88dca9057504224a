//! Runs the calls of the tests with the Rust client. See README.md.

use dunlin_client::{
    Cluster, Condition, HeaderName, JsonText, Lock, Operator, Query, Request, RequestError, Sibling, Watch, WatchEvent,
    WatchOptions,
};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;

const TTL: Duration = Duration::from_secs(600);
const FROM_START: WatchOptions = WatchOptions { values: true, initial: true, after: None };

/// Numbers the starts and ends of all calls.
static CLOCK: AtomicU64 = AtomicU64::new(0);

#[derive(Deserialize, Default, Clone)]
#[serde(default, deny_unknown_fields)]
struct Call {
    op: String,
    urls: Vec<String>,
    key: String,
    prefix: String,
    value: String,
    repeat: Option<usize>,
    only_if: Option<String>,
    patch: Value,
    #[serde(rename = "where")]
    conditions: Vec<Equality>,
    by: Option<i64>,
    after_ms: Option<u64>,
    deadline_ms: Option<u64>,
    own_client: Option<String>,
    own_loop: Option<String>,
}

#[derive(Deserialize, Clone)]
struct Equality {
    field: String,
    eq: Value,
}

struct Runner {
    cluster: Cluster,
    watch: Mutex<Option<Watch>>,
    lock: Mutex<Option<Lock>>,
}

impl Runner {
    fn new(cluster: Cluster) -> Runner {
        Runner { cluster, watch: Mutex::default(), lock: Mutex::default() }
    }

    async fn run(&self, call: &Call) -> Value {
        if let Some(after_ms) = call.after_ms {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
        }
        let started = CLOCK.fetch_add(1, Ordering::SeqCst);
        let mut result =
            if call.own_loop.is_some() { self.in_own_runtime(call).await } else { self.result(call).await };
        if let Some(fields) = result.as_object_mut() {
            fields.insert("started".into(), started.into());
            fields.insert("ended".into(), CLOCK.fetch_add(1, Ordering::SeqCst).into());
        }
        result
    }

    async fn in_own_runtime(&self, call: &Call) -> Value {
        let runner = Runner::new(self.cluster.clone());
        let call = call.clone();
        let thread = tokio::task::spawn_blocking(move || runtime().map(|own| own.block_on(runner.result(&call))));
        match thread.await {
            Ok(Ok(result)) => result,
            failure => json!({"error": "unexpected", "message": format!("{failure:?}")}),
        }
    }

    async fn result(&self, call: &Call) -> Value {
        let work = async {
            match call.own_client {
                Some(_) => Runner::new(Cluster::connect(&call.urls).await?).execute(call).await,
                None => self.execute(call).await,
            }
        };
        let deadline = call.deadline_ms.map_or(Duration::MAX, Duration::from_millis);
        let Ok(result) = tokio::time::timeout(deadline, work).await else {
            return json!({"error": "deadline"});
        };
        let error = match result {
            Ok(value) => return json!({"value": value}),
            Err(error) => error,
        };
        let code = match error.downcast_ref() {
            Some(RequestError::Unavailable(_)) => "unavailable",
            Some(RequestError::OutcomeUnknown(_)) => "outcome_unknown",
            Some(RequestError::Refused(problem)) => &problem.code,
            None => "unexpected",
        };
        json!({"error": code, "message": error.to_string()})
    }

    async fn execute(&self, call: &Call) -> Result<Value, Box<dyn Error>> {
        let cluster = &self.cluster;
        let key = call.key.as_bytes();
        let value = call.value.repeat(call.repeat.unwrap_or(1));
        let by = call.by.unwrap_or(1);
        match (call.op.as_str(), call.only_if.as_deref()) {
            ("get", _) => {
                return Ok(json!(cluster.get(key).await?.value().map(|bytes| String::from_utf8_lossy(bytes))));
            }
            ("patch", _) => return Ok(serde_json::from_slice(&cluster.patch(key, call.patch.to_string()).await?)?),
            ("increment", _) => return Ok(cluster.increment(key, by, None).await?.into()),
            ("count", _) => return self.count(call).await,
            ("next_event", _) => return self.next_event().await,
            ("put", None) => cluster.put(key, value).await?,
            ("put", Some(only_if)) => _ = cluster.send(with_condition(Request::put(key, value), only_if)).await?,
            ("delete", None) => cluster.delete(key).await?,
            ("delete", Some(only_if)) => _ = cluster.send(with_condition(Request::delete(key), only_if)).await?,
            ("update", _) => cluster.update(key, |siblings| (number(siblings) + by).to_string()).await?,
            ("touch", _) => cluster.touch(key, TTL).await?,
            ("peek", _) => _ = Watch::start(cluster, key, FROM_START).await?.next().await?,
            ("with_lock", _) => Lock::acquire(cluster, key, TTL).await?.release().await?,
            ("watch", _) => {
                *self.watch.lock().await = Some(Watch::start(cluster, call.prefix.as_bytes(), FROM_START).await?);
            }
            ("lock", _) => {
                // This makes each call a new caller, which waits for a lock that an earlier call holds.
                let mut caller = FuturesUnordered::from_iter([Lock::acquire(cluster, key, TTL)]);
                let lock = caller.next().await.transpose()?;
                *self.lock.lock().await = lock;
            }
            ("unlock", _) => self.lock.lock().await.take().ok_or("no lock is held")?.release().await?,
            (other, _) => return Err(format!("unknown op {other}").into()),
        }
        Ok(Value::Null)
    }

    async fn count(&self, call: &Call) -> Result<Value, Box<dyn Error>> {
        let mut query = Query::default().prefix(call.prefix.as_bytes());
        for Equality { field, eq } in &call.conditions {
            query = query.condition(Condition::on_field(field, Operator::Eq, eq.to_string().parse::<JsonText>()?));
        }
        Ok(self.cluster.count(&query).await?.into())
    }

    async fn next_event(&self) -> Result<Value, Box<dyn Error>> {
        Ok(json!(match self.watch.lock().await.as_mut().ok_or("no watch is open")?.next().await? {
            WatchEvent::Put { .. } => "put",
            WatchEvent::Delete { .. } => "delete",
            WatchEvent::Synced => "synced",
            WatchEvent::Reset => "reset",
            WatchEvent::Disconnected => "disconnected",
        }))
    }
}

fn with_condition(request: Request, only_if: &str) -> Request {
    request.header(HeaderName::from_static(if only_if == "absent" { "if-none-match" } else { "if-match" }), "*")
}

fn number(siblings: &[Sibling]) -> i64 {
    siblings.first().and_then(|only| serde_json::from_slice(&only.value).ok()).unwrap_or(0)
}

/// Returns the resident bytes, because counting the allocated ones would need an `unsafe` allocator.
fn memory() -> Result<u64, Box<dyn Error>> {
    if !cfg!(target_os = "linux") {
        return Err("the runner measures its memory only on Linux".into());
    }
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).ok_or("the status has no RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

/// Idle threads end soon, so that they do not count as a leak of the client.
fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().thread_keep_alive(Duration::from_millis(10)).build()
}

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = runtime()?;
    let mut current = None;
    // The runtime keeps running between the calls, for probes and renewals.
    while let Some(line) = runtime.block_on(runtime.spawn_blocking(|| std::io::stdin().lines().next()))? {
        let calls: Vec<Call> = serde_json::from_str(&line?)?;
        let results = match calls.as_slice() {
            [call] if call.op == "connect" => {
                current = Some(Runner::new(runtime.block_on(Cluster::connect(&call.urls))?));
                json!([{"value": null}])
            }
            [call] if call.op == "close" => {
                runtime.block_on(async { current = None });
                json!([{"value": null}])
            }
            [call] if call.op == "memory" => json!([{"value": memory()?}]),
            _ => {
                let runner = current.as_ref().ok_or("the first call must be connect")?;
                json!(runtime.block_on(join_all(calls.iter().map(|call| runner.run(call)))))
            }
        };
        println!("{results}");
    }
    Ok(())
}
