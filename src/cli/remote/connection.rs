//! The `--url` option, and failover between the nodes that it lists.

use super::login::LoginArgs;
use super::quorum::QuorumArgs;
use crate::process::exit::usage;
use dunlin_client::{Client, ClientError, Cluster, Method, Request, Response, ResponseBody, Security, StatusCode};
use dunlin_host::settings::parse_duration;
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use futures_util::stream::{FuturesOrdered, StreamExt};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

/// The default for `--url`: the first node of `dunlin dev`.
const DEFAULT_URL: &str = "http://127.0.0.1:8101";

/// A listed node is skipped if it does not respond to a probe within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection options of every command that contacts a cluster.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ConnectionArgs {
    /// URL of any node, or several separated by commas, so that the command works while a node is down
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL, value_name = "URL,...")]
    url: String,
    #[command(flatten)]
    login: LoginArgs,
    /// All clients of a command derive from this one, so that they belong to the same cluster.
    #[arg(skip)]
    first_client: Arc<OnceLock<Result<Client, ClientError>>>,
}

/// Sends requests to one of the listed nodes until it fails, and then to the next.
///
/// Unlike [`Cluster`], it uses no other nodes, tries each node at most once per request, and returns error responses.
pub(crate) struct Nodes {
    client: Client,
    current: OnceCell<AtomicUsize>,
}

impl ConnectionArgs {
    /// Creates the options for a command that defines its own `--url`.
    pub(super) fn new(url: Option<String>, login: LoginArgs) -> Self {
        Self { url: url.unwrap_or_else(|| DEFAULT_URL.into()), login, first_client: Arc::default() }
    }

    /// Returns options for the same cluster with `token` as the credential.
    pub(crate) fn with_token(&self, token: String) -> Result<Self, ClientError> {
        Ok(Self::new(Some(self.url.clone()), self.login.with_token(token, self.client()?.cluster_id())))
    }

    /// Returns options that also list `others` of the same cluster.
    pub(crate) fn with_further_urls(&self, mut others: Vec<String>) -> Self {
        others.retain(|other| self.urls().all(|url| url != other));
        Self { url: format!("{},{}", self.url, others.join(",")), ..self.clone() }
    }

    /// Returns the options for authentication and TLS.
    pub(crate) fn login(&self) -> &LoginArgs {
        &self.login
    }

    /// Returns the list of URLs as it was given.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns a client for the listed nodes. Fails if a URL, file or credential is invalid.
    pub(crate) fn client(&self) -> Result<Client, ClientError> {
        self.client_for(self.urls())
    }

    /// Returns a client for any nodes of the same cluster.
    pub(super) fn client_for<'a>(&self, urls: impl IntoIterator<Item = &'a str>) -> Result<Client, ClientError> {
        let first = self.first_client.get_or_init(|| self.login.client(self.urls()));
        first.as_ref().map_err(Clone::clone)?.for_urls(urls)
    }

    /// Makes the clients for a loopback address accept any certificate and send no credentials, unless a CA was given.
    /// The health check of a container knows neither the CA nor the names in the certificate.
    pub(super) fn for_health_check(mut self) -> Self {
        let address = self.url.strip_prefix("https://").and_then(|rest| rest.parse::<SocketAddr>().ok());
        if self.login.ca.is_none() && address.is_some_and(|address| address.ip().is_loopback()) {
            let client = Client::for_cluster(self.urls(), Security::unverified(), self.login.cluster_id);
            self.first_client = Arc::new(OnceLock::from(client));
        }
        self
    }

    /// Returns a client that also discovers the other nodes.
    pub(crate) async fn connect(&self) -> anyhow::Result<Cluster> {
        Cluster::connect_through(self.client().map_err(usage)?).await.map_err(usage)
    }

    /// Like [`ConnectionArgs::connect`], for requests with the options `quorum`.
    pub(crate) async fn connect_for(&self, quorum: &QuorumArgs) -> anyhow::Result<Cluster> {
        let cluster = self.connect().await?;
        let mut policy = cluster.retry_policy();
        if let Some(text) = &quorum.timeout {
            // The client must not give up before the node does, and needs time for another node after that.
            let limit = Duration::from_millis(MAX_TIMEOUT_MS);
            let extra = parse_duration(text).unwrap_or(limit).min(limit);
            policy.attempt_timeout += extra;
            policy.retry_for += extra;
        }
        Ok(cluster.with_retry_policy(policy))
    }

    fn urls(&self) -> impl Iterator<Item = &str> {
        self.url.split(',').map(str::trim).filter(|url| !url.is_empty())
    }
}

impl Nodes {
    pub(crate) fn new(client: Client) -> Nodes {
        Nodes { client, current: OnceCell::new() }
    }

    /// Like [`Nodes::new`], but starts at the node with this index without a probe.
    pub(super) fn starting_at(client: Client, node: usize) -> Nodes {
        Nodes { client, current: OnceCell::new_with(Some(node.into())) }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns whether another node can replace one that has failed.
    pub(crate) fn has_several(&self) -> bool {
        self.client.nodes() > 1
    }

    /// Like [`Client::send`]. A write goes to another node only if it cannot have been applied.
    pub(crate) async fn send(&self, request: Request) -> Result<Response, ClientError> {
        let attempt = |request| async { self.client.send(request).await.map(|response| (response, ())) };
        self.fail_over(request, attempt).await.map(|(response, ())| response)
    }

    /// Like [`Nodes::send`], but leaves the body of a 2xx response unread.
    pub(crate) async fn open(&self, request: Request) -> Result<(Response, ResponseBody), ClientError> {
        self.fail_over(request, |request| self.client.open(request)).await
    }

    async fn fail_over<B, F: Future<Output = Result<(Response, B), ClientError>>>(
        &self,
        request: Request,
        attempt: impl Fn(Request) -> F,
    ) -> Result<(Response, B), ClientError> {
        let find_first = || async { first_responding(&self.client).await.map(AtomicUsize::new) };
        let current = self.current.get_or_try_init(find_first).await?;
        let first = current.load(Ordering::Relaxed);
        let mut node = first;
        let mut rejection = None;
        loop {
            let skipped = || {
                Err(ClientError::Unreachable {
                    url: self.client.url(node).into(),
                    reason: "the node does not respond".into(),
                })
            };
            let outcome = if node != first && self.is_replaceable(node).await {
                skipped()
            } else {
                tokio::select! {
                    outcome = attempt(request.clone().at(node)) => outcome,
                    () = self.wait_until_replaceable(node), if self.has_several() && request.is_read() => skipped(),
                }
            };
            let may_have_applied = match &outcome {
                Err(ClientError::Unreachable { .. } | ClientError::WrongCluster(_)) => false,
                Err(
                    ClientError::Broken { .. } | ClientError::TimedOut { .. } | ClientError::ForeignResponse { .. },
                ) => true,
                Ok((response, _)) if response.status == StatusCode::SERVICE_UNAVAILABLE => false,
                Ok((response, _)) if response.status == StatusCode::GATEWAY_TIMEOUT => true,
                _ => return outcome,
            };
            node += 1;
            current.fetch_max(node, Ordering::Relaxed);
            if may_have_applied && !request.is_read() {
                return outcome;
            }
            if node == first + self.client.nodes() {
                // The response of a running node explains more than a connection failure.
                return outcome.or_else(|error| rejection.ok_or(error));
            }
            rejection = outcome.ok().or(rejection);
        }
    }

    /// Returns whether `node` fails a probe that another node passes.
    async fn is_replaceable(&self, node: usize) -> bool {
        first_responding_among(&self.client, node..node + self.client.nodes()).await.is_some_and(|first| first != node)
    }

    /// A request can take a minute on a healthy node, so its timeout is too long to detect a node that hangs.
    async fn wait_until_replaceable(&self, node: usize) {
        loop {
            sleep(PROBE_TIMEOUT).await;
            if self.is_replaceable(node).await {
                return;
            }
        }
    }
}

/// Returns the index of the first node of the cluster that responds to a probe, or else 0.
///
/// A node that hangs still accepts connections, and a write that it has received cannot be repeated at another node.
pub(super) async fn first_responding(client: &Client) -> Result<usize, ClientError> {
    if client.nodes() == 1 {
        return Ok(0);
    }
    // This must not count toward the timeout of the probes.
    client.identify().await?;
    Ok(first_responding_among(client, 0..client.nodes()).await.unwrap_or(0))
}

async fn first_responding_among(client: &Client, nodes: Range<usize>) -> Option<usize> {
    let probe = |node| async move {
        let response = timeout(PROBE_TIMEOUT, client.send(Request::raw(Method::GET, "/livez").at(node))).await;
        response.ok()?.ok()?.status.is_success().then_some(node)
    };
    nodes.map(probe).collect::<FuturesOrdered<_>>().filter_map(std::future::ready).next().await
}
