//! The connection of a command that sends many requests, and that must outlast the restart of a node.

use super::files::connect;
use crate::process::duration::request_timeout;
use crate::remote::connection::{ConnectionArgs, Nodes};
use anyhow::{Result, anyhow, bail};
use clap::Args;
use dunlin_api::{ClusterStatus, header};
use dunlin_client::{Client, ClientError, Cluster, Method, Request, Response, StatusCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::OnceCell;

/// The resolution of a `Date` header.
const DATE_RESOLUTION: Duration = Duration::from_secs(1);

/// Maximum attempts for a request until the first one has succeeded. They outlast a node's startup.
const MAX_FIRST_ATTEMPTS: u32 = 8;

/// Maximum attempts for a later request. They outlast a node's restart.
const MAX_ATTEMPTS: u32 = 30;

/// The number of failed attempts after which a request causes a warning.
const WARNING_ATTEMPTS: u32 = 2;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Maximum size of a response. A listing page can hold 32 values of the maximum size, and JSON can take six bytes for
/// each of their bytes.
const MAX_PAGE_RESPONSE_BYTES: usize = 2 << 30;

/// Connection options of the multi-key commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Server-side timeout for each request, e.g. 500ms or 2s
    #[arg(long, value_parser = request_timeout)]
    timeout: Option<String>,
}

/// A client that retries transient failures. Every request must be safe to repeat.
pub(crate) struct Session {
    nodes: Nodes,
    connection: ConnectionArgs,
    cluster: OnceCell<Cluster>,
    /// The cluster time at one instant.
    cluster_time: OnceCell<(SystemTime, Instant)>,
    timeout: Option<String>,
    /// Whether reads include the keys of unfinished restores.
    reads_restores: bool,
    /// Whether writes ask to be exempt from quotas.
    restores: bool,
    /// Until a request has succeeded, a connection failure probably means a wrong URL and is not retried.
    has_succeeded: AtomicBool,
    retry_warning: RetryWarning,
}

/// The cluster has rejected the credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unauthorized(String);

/// Limits the warning about retries to one per command, because many requests can fail together.
#[derive(Default)]
struct RetryWarning {
    is_taken: AtomicBool,
}

impl RetryWarning {
    /// Returns whether to print the warning for a request that has failed `attempts` times.
    fn take(&self, attempts: u32) -> bool {
        attempts >= WARNING_ATTEMPTS && !self.is_taken.swap(true, Ordering::Relaxed)
    }
}

impl ClusterArgs {
    /// Returns the list of URLs as it was given.
    pub(crate) fn url(&self) -> &str {
        self.connection.url()
    }

    pub(crate) fn session(&self) -> Result<Session> {
        Session::new(self.connection.clone(), self.timeout.clone())
    }
}

impl Session {
    pub(super) fn new(connection: ConnectionArgs, timeout: Option<String>) -> Result<Session> {
        let nodes = Nodes::new(connection.client()?.with_max_response_bytes(MAX_PAGE_RESPONSE_BYTES));
        Ok(Session {
            nodes,
            connection,
            cluster: OnceCell::new(),
            cluster_time: OnceCell::new(),
            timeout,
            reads_restores: false,
            restores: false,
            has_succeeded: AtomicBool::new(false),
            retry_warning: RetryWarning::default(),
        })
    }

    /// Returns a session with the same cluster that authenticates with `token`.
    pub(crate) fn with_token(&self, token: String) -> Result<Session> {
        self.with_connection(self.connection.with_token(token)?)
    }

    /// Returns a session that continues at the other nodes of the cluster if the listed ones fail.
    pub(crate) async fn with_all_nodes(&self) -> Result<Session> {
        let urls = connect(&self.connection).await?.urls();
        self.with_connection(self.connection.with_further_urls(urls))
    }

    fn with_connection(&self, connection: ConnectionArgs) -> Result<Session> {
        Ok(Session { reads_restores: self.reads_restores, ..Session::new(connection, self.timeout.clone())? })
    }

    /// Lets the session of an admin read the keys of unfinished restores.
    pub(crate) fn reading_restores(self) -> Session {
        Session { reads_restores: true, ..self }
    }

    /// Returns a session whose writes are exempt from quotas, if it is an admin's.
    pub(super) fn restoring(&self) -> Result<Session> {
        Ok(Session { restores: true, ..self.with_connection(self.connection.clone())? })
    }

    /// Adds the exemption of a [restoring](Self::restoring) session to a write.
    pub(super) fn with_exemption(&self, request: Request) -> Request {
        if self.restores { request.header(header::PREFER, header::RESTORE) } else { request }
    }

    /// Returns a secret that cannot be computed without both `seed` and the credentials of this session.
    pub(crate) fn derive_secret(&self, seed: &[u8; 32]) -> Result<[u8; 32]> {
        self.connection.login().derive_secret(seed)
    }

    /// Returns the client for the listed nodes.
    pub(crate) fn client(&self) -> &Client {
        self.nodes.client()
    }

    /// Returns a client that may use any node of the cluster.
    pub(super) async fn cluster(&self) -> Result<&Cluster> {
        Ok(self.cluster.get_or_try_init(|| connect(&self.connection)).await?)
    }

    /// Returns the cluster time. It is the local time if that is plausible, and otherwise accurate to about a second.
    pub(crate) async fn now(&self) -> Result<SystemTime> {
        let (time, measured_at) = self.cluster_time.get_or_try_init(|| self.measure_time()).await?;
        Ok(*time + measured_at.elapsed())
    }

    /// Returns the cluster time at one instant. A command that runs for days must repeat this, because clocks drift.
    pub(crate) async fn measure_time(&self) -> Result<(SystemTime, Instant)> {
        let sent_at = Instant::now();
        let response = self.send(|| Request::raw(Method::GET, "/whoami")).await?;
        let date = response.header("date").and_then(|date| httpdate::parse_http_date(date).ok());
        let local = SystemTime::now();
        let now = date.map_or(local, |date| local.clamp(date, date + DATE_RESOLUTION + sent_at.elapsed()));
        Ok((now, Instant::now()))
    }

    /// Adds only the timeout of this session, for a batch. The preference for unfinished restores would make it read-only.
    pub(super) fn with_timeout(&self, request: Request) -> Request {
        match &self.timeout {
            Some(timeout) => request.query("timeout", timeout),
            None => request,
        }
    }

    /// Adds the options of this session to a request for keys.
    pub(crate) fn with_options(&self, request: Request) -> Request {
        let mut request = self.with_timeout(request);
        if self.reads_restores {
            request = request.header(header::PREFER, header::READ_RESTORES);
        }
        request
    }

    /// Returns the status of the cluster.
    pub(crate) async fn status(&self) -> Result<ClusterStatus> {
        Ok(self.fetch(Request::raw(Method::GET, "/cluster")).await?.parse()?)
    }

    /// Sends a request and returns the response if its status is 2xx.
    pub(crate) async fn fetch(&self, request: Request) -> Result<Response> {
        let response = self.send(|| request.clone()).await?;
        if response.status.is_success() { Ok(response) } else { Err(anyhow!(describe_problem(&response))) }
    }

    /// Sends the result of `request` until the response is not a transient failure. An error means that other requests
    /// would fail too: the cluster is unavailable, or it rejects the credentials.
    pub(crate) async fn send(&self, mut request: impl FnMut() -> Request) -> Result<Response> {
        let mut attempts = 0;
        loop {
            let has_succeeded = self.has_succeeded.load(Ordering::Relaxed);
            let failure = match self.nodes.send(self.with_exemption(request())).await {
                Ok(response) if response.status == StatusCode::UNAUTHORIZED => {
                    bail!(Unauthorized(describe_problem(&response)))
                }
                Ok(response) if is_transient(response.status) => describe_problem(&response),
                Ok(response) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error @ ClientError::ForeignResponse { status, .. }) if is_transient(status) => error.to_string(),
                Err(
                    error @ (ClientError::Unreachable { .. }
                    | ClientError::Broken { .. }
                    | ClientError::WrongCluster(_)),
                ) if has_succeeded => error.to_string(),
                Err(
                    error @ (ClientError::Broken { .. }
                    | ClientError::TimedOut { .. }
                    | ClientError::ForeignResponse { .. }),
                ) if self.nodes.has_several() => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            attempts += 1;
            if attempts >= if has_succeeded { MAX_ATTEMPTS } else { MAX_FIRST_ATTEMPTS } {
                bail!(failure);
            }
            if has_succeeded && self.retry_warning.take(attempts) {
                eprintln!("warning: retrying a request, for up to {MAX_ATTEMPTS} attempts: {failure}");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// A 502 comes from a proxy whose node is down.
fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 502..=504)
}

/// Formats an error response as `status: title: detail`.
pub(crate) fn describe_problem(response: &Response) -> String {
    let Some(problem) = response.problem() else { return response.status.to_string() };
    format!("{}: {}: {}", response.status.as_u16(), problem.title, problem.detail)
}

#[cfg(test)]
mod tests {
    use super::RetryWarning;

    #[test]
    fn only_the_first_repeated_failure_causes_a_warning() {
        let warning = RetryWarning::default();
        assert_eq!([1, 1, 2, 2, 3].map(|attempts| warning.take(attempts)), [false, false, true, false, false]);
    }
}
