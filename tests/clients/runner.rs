//! Runs the calls of the scenarios with the Rust client. See README.md.

use dunlin_client::{
    Cluster, Condition, HeaderName, JsonText, Lock, Operator, Query, Request, RequestError, Watch, WatchEvent,
    WatchOptions,
};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use std::error::Error;
use std::time::Duration;
use tokio::sync::Mutex;

#[derive(Deserialize, Default)]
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
    deadline_ms: Option<u64>,
}

#[derive(Deserialize)]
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
    async fn run(&self, call: &Call) -> Value {
        let deadline = call.deadline_ms.map_or(Duration::MAX, Duration::from_millis);
        let Ok(result) = tokio::time::timeout(deadline, self.execute(call)).await else {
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
            None => "invalid_call",
        };
        json!({"error": code, "message": error.to_string()})
    }

    async fn execute(&self, call: &Call) -> Result<Value, Box<dyn Error>> {
        let cluster = &self.cluster;
        let key = call.key.as_bytes();
        let value = call.value.repeat(call.repeat.unwrap_or(1));
        match (call.op.as_str(), call.only_if.as_deref()) {
            ("get", _) => {
                return Ok(json!(cluster.get(key).await?.value().map(|bytes| String::from_utf8_lossy(bytes))));
            }
            ("patch", _) => return Ok(serde_json::from_slice(&cluster.patch(key, call.patch.to_string()).await?)?),
            ("increment", _) => return Ok(cluster.increment(key, 1, None).await?.into()),
            ("count", _) => return self.count(call).await,
            ("next_event", _) => return self.next_event().await,
            ("put", None) => cluster.put(key, value).await?,
            ("put", Some(only_if)) => _ = cluster.send(with_condition(Request::put(key, value), only_if)).await?,
            ("delete", None) => cluster.delete(key).await?,
            ("delete", Some(only_if)) => _ = cluster.send(with_condition(Request::delete(key), only_if)).await?,
            ("watch", _) => {
                let options = WatchOptions { values: true, initial: true, after: None };
                *self.watch.lock().await = Some(Watch::start(cluster, call.prefix.as_bytes(), options).await?);
            }
            ("lock", _) => {
                let lock = Lock::acquire(cluster, key, Duration::from_secs(600)).await?;
                *self.lock.lock().await = Some(lock);
            }
            ("unlock", _) => self.lock.lock().await.take().ok_or("no lock is held")?.release().await?,
            ("close", _) => *self.watch.lock().await = None,
            ("connect", _) => {}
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

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut current = None;
    // The runtime keeps running between the calls, for probes and renewals.
    while let Some(line) = runtime.block_on(runtime.spawn_blocking(|| std::io::stdin().lines().next()))? {
        let calls: Vec<Call> = serde_json::from_str(&line?)?;
        if let Some(connect) = calls.iter().find(|call| call.op == "connect") {
            let cluster = runtime.block_on(Cluster::connect(&connect.urls))?;
            current = Some(Runner { cluster, watch: Mutex::default(), lock: Mutex::default() });
        }
        let runner = current.as_ref().ok_or("the first call must be connect")?;
        println!("{}", json!(runtime.block_on(join_all(calls.iter().map(|call| runner.run(call))))));
    }
    Ok(())
}
