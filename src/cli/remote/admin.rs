//! Requests to the JSON routes under `/admin` and `/cluster`.

use super::connection::{ConnectionArgs, Nodes, first_responding};
use super::login::LoginArgs;
use crate::process::block_on::block_on;
use crate::process::escape;
use crate::process::stdout::OutputFormat;
use anyhow::{Result, anyhow};
use dunlin_api::{ClusterStatus, MemberStatus, Ready};
use dunlin_client::{Method, Request, Response, StatusCode};
use dunlin_model::base::{KeyPrefix, shortened_key};
use futures_util::future::join_all;
use hyper::header::IF_NONE_MATCH;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// Timeout for a request to a member other than the one at `--url`.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The routes that concern one node. Layout changes are staged on the node that receives them.
const LOCAL_PATHS: [&str; 2] = ["/admin/layout", "/readyz"];

/// Connection and output options of the administrative commands.
#[derive(clap::Args)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The index of the node that receives the requests.
    #[arg(skip)]
    node: OnceCell<usize>,
    #[command(flatten)]
    format: OutputFormat,
}

impl AdminArgs {
    /// Creates the options for a command that defines its own `--url`.
    pub(crate) fn new(url: Option<String>, login: LoginArgs, format: OutputFormat) -> Self {
        Self { connection: ConnectionArgs::new(url, login), node: OnceCell::new(), format }
    }

    /// Fetches `path` and prints the response, formatted by `table` unless `--json` was given.
    pub(crate) fn print<T: DeserializeOwned>(&self, path: &str, table: impl FnOnce(&T) -> String) -> Result<()> {
        let response = self.send(Method::GET, path, None)?;
        // The JSON output keeps the fields that this version does not know.
        self.format.print(&response.json(), &table(&self.parse(path, &response)?))
    }

    /// Prints that the node is ready, or fails.
    pub(crate) fn check_ready(mut self) -> Result<()> {
        self.connection = self.connection.for_health_check();
        self.print("/readyz", |_: &Ready| "ready\n".into())
    }

    /// Prints the response as JSON if `--json` was given, and `text` otherwise.
    pub(crate) fn show(&self, response: &impl Serialize, text: &str) -> Result<()> {
        self.format.print(response, text)
    }

    /// Sends a request and parses the JSON response, treating 204 as `null`. Any status but 2xx is an error.
    pub(crate) fn request<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<String>) -> Result<T> {
        let mut response = self.send(method.clone(), path, body.clone())?;
        // During an upgrade, a node of release 0.4.0 changes namespaces without a confirmation, and refuses one.
        if let Some(unforced) = path.strip_suffix("?force=true")
            && response.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("force"))
        {
            response = self.send(method, unforced, body)?;
        }
        self.parse(path, &response)
    }

    /// Puts `body` at `path`, unless that exists.
    pub(crate) fn create(&self, path: &str, body: &impl Serialize) -> Result<()> {
        let put = Request::raw(Method::PUT, path).json(body);
        let mut response = self.execute(path, put.clone().header(IF_NONE_MATCH, "*"))?;
        // During an upgrade, a node of release 0.4.0 refuses the condition.
        if response.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("If-None-Match")) {
            response = self.execute(path, put)?;
        }
        self.parse(path, &response)
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// A request for one of the [`LOCAL_PATHS`] goes to the first node that responds. If it is a read, it goes to another node
    /// if that one has failed since. Other requests also leave a node that is unavailable.
    pub(crate) fn send(&self, method: Method, path: &str, body: Option<String>) -> Result<Response> {
        self.execute(path, Request::raw(method, path).body(body.unwrap_or_default()))
    }

    fn execute(&self, path: &str, request: Request) -> Result<Response> {
        let failed = |error: String| self.error(path, &error);
        let client = self.connection.client().map_err(|error| failed(error.to_string()))?;
        let send = async {
            let node = *self.node.get_or_try_init(|| first_responding(&client)).await?;
            if !LOCAL_PATHS.iter().any(|local| path.starts_with(local)) {
                return Nodes::starting_at(client, node).send(request).await;
            }
            match client.send(request.clone().at(node)).await {
                Err(_) if request.is_read() && client.nodes() > 1 => Nodes::new(client).send(request).await,
                response => response,
            }
        };
        let response = block_on(send)?;
        response.map_err(|error| failed(error.to_string()))
    }

    /// Returns the `/cluster` response of each named member that responds within a second. The others are omitted,
    /// because a member's HTTP address need not be reachable from here.
    pub(crate) fn status_of_members(&self, names: &[&str]) -> BTreeMap<String, ClusterStatus> {
        let Ok(status) = self.request::<ClusterStatus>(Method::GET, "/cluster", None) else { return BTreeMap::new() };
        let scheme = self.connection.url().split_once("://").map_or("http", |(scheme, _)| scheme);
        let members = status.members.iter().filter(|member| names.contains(&member.name.as_str()));
        let fetch = async |member: &MemberStatus| -> Option<(String, ClusterStatus)> {
            let url = format!("{scheme}://{}", member.addresses.http);
            let client = self.connection.client_for([url.as_str()]).ok()?;
            let response = timeout(MEMBER_TIMEOUT, client.send(Request::raw(Method::GET, "/cluster"))).await;
            let own: ClusterStatus = response.ok()?.ok()?.parse().ok()?;
            // A loopback address may lead to another node.
            (own.node.id == member.id).then(|| (member.name.clone(), own))
        };
        let fetched = block_on(async { join_all(members.map(&fetch)).await });
        fetched.unwrap_or_default().into_iter().flatten().collect()
    }

    /// Parses the JSON response to a request for `path`, treating 204 as `null`. Any status but 2xx is an error.
    pub(crate) fn parse<T: DeserializeOwned>(&self, path: &str, response: &Response) -> Result<T> {
        let failed = |error: String| self.error(path, &error);
        if !response.status.is_success() {
            let detail = response.problem().map(|problem| problem.detail).filter(|detail| !detail.is_empty());
            let body = detail.or_else(|| serde_json::to_string(&response.parse::<Ready>().ok()?.reasons).ok());
            let body = body.unwrap_or_else(|| String::from_utf8_lossy(&response.body).into_owned());
            return Err(failed(format!("{}: {}", response.status, escape::line(body))));
        }
        let body = if response.status == StatusCode::NO_CONTENT { &b"null"[..] } else { &response.body };
        serde_json::from_slice(body).map_err(|error| failed(format!("invalid response: {error}")))
    }

    /// The message has the URL only if there is just one, and it has no credentials. The end of the path can be a key.
    fn error(&self, path: &str, reason: &str) -> anyhow::Error {
        let url = Some(self.connection.url()).filter(|url| !url.contains([',', '@', '?'])).unwrap_or_default();
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        let name_at = path.match_indices('/').nth(2).map_or(path.len(), |(at, _)| at + 1);
        let (route, name) = path.split_at(name_at);
        let name = name.parse::<KeyPrefix>().map(|name| shortened_key(name.as_bytes())).unwrap_or_default();
        anyhow!("{url}{route}{name}: {reason}")
    }
}
