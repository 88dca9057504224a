//! The users, namespaces, proxy and permanent keys of the cluster, with their checks.

use super::polling::{STALL_TIMEOUT, eventually};
use crate::live::cluster::haproxy::Haproxy;
use crate::live::cluster::local::ADMIN_LOGIN;
use crate::live::harness::Harness;
use crate::live::workload::counters::COUNTER_PREFIX;
use crate::live::workload::strong::STRONG_PREFIX;
use bytes::Bytes;
use dunlin_client::{Client, Cluster, InDoubt, Query, Request, RequestError, RetryPolicy, Security};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;

pub(super) const DOCUMENTS: &str = "documents/";
pub(super) const STRONG_DOCUMENTS: &str = "strong-documents/";
pub(super) const EXPIRING: &str = "expiring/";
pub(super) const LARGE: &str = "large/";
pub(super) const LOCKS: &str = "strong/locks/";
pub(super) const REGISTERS: &str = "registers/";
const LIMITED: &str = "limited/";

/// The prefixes whose keys are deleted after each round.
pub(super) const ROUND_PREFIXES: [&str; 8] =
    [STRONG_PREFIX, COUNTER_PREFIX, DOCUMENTS, STRONG_DOCUMENTS, EXPIRING, LARGE, REGISTERS, LIMITED];

/// The prefix of the keys that are written once, and must survive all rounds.
const PERMANENT: &str = "permanent/";
const PERMANENT_COUNTERS: &str = "permanent/counters/";
const PERMANENT_STRONG: &str = "permanent/strong/";

/// The number of permanent counters, and of permanent strong keys.
const PERMANENT_KEYS: usize = 16;

/// Each prefix, and its flags for `dunlin namespace set`.
const NAMESPACES: [(&str, &str); 9] = [
    (STRONG_PREFIX, "--consistency strong"),
    (COUNTER_PREFIX, "--type counter"),
    (DOCUMENTS, "--partition-segments 1 --index /rank --compression zstd --max-bytes 1GiB"),
    (STRONG_DOCUMENTS, "--consistency strong --partition-segments 1 --index /rank --max-bytes 1GiB"),
    (EXPIRING, "--ttl 2s"),
    (LARGE, "--sloppy false --max-bytes 1GiB"),
    (LIMITED, "--sloppy false --max-bytes 64KiB"),
    (PERMANENT_COUNTERS, "--type counter"),
    (PERMANENT_STRONG, "--consistency strong"),
];

/// This many values of this size reach the quota of [`LIMITED`].
const QUOTA_VALUES: usize = 16;
const QUOTA_VALUE_BYTES: usize = 4 << 10;

/// A configured cluster behind a proxy.
pub(super) struct Deployment {
    proxy: Haproxy,
    client: Cluster,
}

/// Runs a `dunlin` command on the first node, and returns its output.
pub(super) async fn command(harness: &Harness, words: &[&str]) -> Result<String, String> {
    harness.cluster.operator().command(&harness.cluster.nodes[0].url(), words).await
}

/// Returns a value of two chunks that depends on `key`.
pub(super) fn large_value(key: &str) -> Bytes {
    key.repeat(MAX_INLINE_VALUE_BYTES / key.len() + 100).into()
}

/// Checks that every node responds with `status` when `token` reads the absent key `key`.
pub(super) async fn expect_status(harness: &Harness, token: &str, key: &str, status: u16) -> Result<(), String> {
    let client =
        Security::default().token(token).and_then(|security| Client::with_security(harness.cluster.urls(), security));
    let client = client.map_err(|error| error.to_string())?;
    for node in 0..client.nodes() {
        // A fault can make a node unavailable, but its first decision must be right.
        let response = eventually(async || match client.send(Request::get(key.as_bytes()).at(node)).await {
            Ok(response) if !response.status.is_server_error() => Ok(response),
            other => Err(format!("a read of {key} returned {other:?}")),
        });
        let response = response.await?;
        if response.status != status {
            return Err(format!("authorization: a read of {key} returned {response:?} instead of {status}"));
        }
    }
    Ok(())
}

/// Returns a client that repeats requests until the cluster counts as stalled.
pub(super) async fn retrying_client(seeds: Client) -> Result<Cluster, String> {
    let client = Cluster::connect_through(seeds).await.map_err(|error| error.to_string())?;
    Ok(client.with_retry_policy(RetryPolicy {
        retry_for: STALL_TIMEOUT,
        in_doubt: InDoubt::Retry,
        ..RetryPolicy::default()
    }))
}

fn permanent_keys() -> Vec<(String, Bytes)> {
    let mut keys = vec![(format!("{PERMANENT}large"), large_value(PERMANENT))];
    for prefix in [PERMANENT_COUNTERS, PERMANENT_STRONG] {
        for number in 1..=PERMANENT_KEYS {
            keys.push((format!("{prefix}{number}"), number.to_string().into()));
        }
    }
    keys
}

/// Checks that a cluster has the values that were written before the first round.
pub(super) async fn check_permanent_keys(client: &Cluster) -> Result<(), String> {
    for (key, value) in permanent_keys() {
        let response = client.send(Request::get(key.as_bytes())).await.map_err(|error| format!("{key}: {error}"))?;
        if response.body != value {
            return Err(format!(
                "durability: {key} returned {} {:.100}",
                response.status,
                String::from_utf8_lossy(&response.body)
            ));
        }
    }
    Ok(())
}

impl Deployment {
    /// Turns authentication on, creates the namespaces, starts the proxy and writes the permanent keys.
    pub(super) async fn set_up(harness: &mut Harness) -> Result<Deployment, String> {
        let proxy = Haproxy::start(&harness.cluster).await?;
        let (name, password) = ADMIN_LOGIN.split_once(':').ok_or("the admin has no password")?;
        command(harness, &["user", "add", name, "--role", "admin", "--password", password]).await?;
        let token = command(harness, &["token", "create", "--role", "write"]).await?;
        for (prefix, flags) in NAMESPACES {
            let words = Vec::from_iter(["namespace", "set", prefix].into_iter().chain(flags.split(' ')));
            command(harness, &words).await?;
        }
        expect_status(harness, &token, PERMANENT, 404).await?;
        let client = retrying_client(proxy.client(&token)?).await?;
        for (key, value) in permanent_keys() {
            let mut request = Request::put(key.as_bytes(), value);
            if key.starts_with(PERMANENT_COUNTERS) {
                request = request.query("reset", "true");
            }
            client.send(request).await.map_err(|error| format!("{key}: {error}"))?;
        }
        harness.log_event("created the users, namespaces and permanent keys, and started HAProxy");
        Ok(Deployment { proxy, client })
    }

    pub(super) fn proxy(&self) -> &Haproxy {
        &self.proxy
    }

    /// Returns a [`retrying_client`] for all keys, which uses the proxy.
    pub(super) fn client(&self) -> &Cluster {
        &self.client
    }

    /// Waits until the keys with a short TTL are gone.
    pub(super) async fn wait_for_expiry(&self) -> Result<(), String> {
        eventually(async || match self.client.count(&Query::default().prefix(EXPIRING.as_bytes())).await {
            Ok(0) => Ok(()),
            other => Err(format!("expiry: counting the expired keys returned {other:?}")),
        })
        .await
    }

    /// Fills an empty namespace. It must accept its quota, and refuse writes within the documented overshoot.
    pub(super) async fn check_quota(&self, nodes: usize) -> Result<(), String> {
        let put = async |number: usize| {
            self.client.put(format!("{LIMITED}{number}").as_bytes(), vec![b'x'; QUOTA_VALUE_BYTES]).await
        };
        for number in 0..QUOTA_VALUES {
            eventually(async || put(number).await.map_err(|error| format!("quota: value {number} failed: {error}")))
                .await?;
        }
        let most = QUOTA_VALUES + QUOTA_VALUES / 4 + nodes;
        for number in QUOTA_VALUES..=most {
            match put(number).await {
                Ok(()) => {}
                Err(RequestError::Refused(problem)) if problem.code == "quota_exceeded" => return Ok(()),
                // The first attempt had an unknown outcome, and a later one was refused.
                Err(RequestError::OutcomeUnknown(why)) if why.contains("quota_exceeded") => return Ok(()),
                Err(error) => return Err(format!("quota: value {number} failed: {error}")),
            }
        }
        Err(format!("quota: a namespace for {QUOTA_VALUES} values accepted more than {most}"))
    }

    pub(super) async fn delete_round_keys(&self) -> Result<(), String> {
        for prefix in ROUND_PREFIXES {
            self.delete(prefix).await?;
        }
        Ok(())
    }

    /// Deletes the permanent keys, because the final checks count only the records.
    pub(super) async fn delete_permanent_keys(&self) -> Result<(), String> {
        self.delete(PERMANENT).await
    }

    async fn delete(&self, prefix: &str) -> Result<(), String> {
        let deleted = self.client.delete_prefix_with(prefix.as_bytes(), &[("w", "all")], |_| {}).await;
        deleted.map(drop).map_err(|error| format!("cannot delete {prefix}: {error}"))
    }
}
