//! The low-level client, which sends each request once over pooled connections.

use super::identity::{DifferentClusters, Identity, UNKNOWN_CLUSTER, WrongCluster};
use super::request::{InvalidResponse, Request, Response};
use super::security::Security;
use dunlin_api::header;
use dunlin_model::base::ClusterId;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_LENGTH, ETAG, HeaderValue};
use hyper::{Method, StatusCode, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Default response timeout. It exceeds the largest server-side `timeout` that a request can set.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(65);

/// How long an idle connection stays in the pool. This is shorter than the server's idle timeout, so that the server
/// does not close a connection just as it is reused.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of idle connections per node.
pub const MAX_IDLE_PER_NODE: usize = 1024;

/// Each metadata field is a response header, and a value from release 0.3.0 can have about 2,100 of them.
const MAX_RESPONSE_HEADERS: usize = 2200;

/// Default maximum size of a response body. A listing page with many large values can exceed it.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A body extends the timeout of its request by one second for each full multiple of this size in bytes.
pub(super) const BODY_BYTES_PER_SECOND: u64 = 256 << 10;

/// The same for a node that still responds to probes. Socket buffers hide the progress of a body from its sender.
const MIN_BODY_BYTES_PER_SECOND: u64 = 4 << 10;

/// Timeout for each request of a survey, which asks the configured URLs for their cluster.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a survey waits for the other URLs once a majority agrees. Their responses can only cause a warning.
const SURVEY_GRACE: Duration = Duration::from_millis(50);

/// An HTTP client for a fixed list of nodes, without discovery or retries. Requires a Tokio runtime.
///
/// Dropping the future of a request closes its connection, so no other request can receive its response. A write may
/// still be applied.
#[derive(Debug)]
pub struct Client {
    connections: legacy::Client<HttpsConnector<HttpConnector>, Full<bytes::Bytes>>,
    security: Security,
    identity: Arc<Mutex<Identity>>,
    /// Holds the end of the last survey that a request has waited for, so that concurrent requests share one.
    surveyed_at: tokio::sync::Mutex<Option<Instant>>,
    bases: Vec<String>,
    next: AtomicUsize,
    timeout: Duration,
    max_response_bytes: usize,
}

/// The unread body of a response from [`Client::open`].
#[derive(Debug)]
pub struct ResponseBody {
    /// `None` if the body has been read already.
    incoming: Option<Incoming>,
    /// hyper reports a broken body once, and then its end.
    failure: Option<ClientError>,
    pub(super) url: String,
    /// The longest wait for the next bytes.
    timeout: Duration,
}

/// The reason why a request received no response from its cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// A node URL is invalid, or no URL was given.
    #[error("invalid node URL {0:?}: expected http://HOST:PORT or https://HOST:PORT, without credentials")]
    Url(String),
    /// The URLs lead to several clusters, and the intended one is unknown. The request was not sent.
    #[error(transparent)]
    DifferentClusters(#[from] DifferentClusters),
    /// The node is in another cluster. The request had no effect on the client's cluster.
    #[error(transparent)]
    WrongCluster(#[from] WrongCluster),
    /// The response is from a proxy, another server or another endpoint. A write may have been applied.
    #[error(
        "{url} sent {status}, which is not a Dunlin node's response to this request; check the URL and any proxy; a \
         write may or may not have been applied"
    )]
    ForeignResponse {
        /// The URL.
        url: String,
        /// The status of the response.
        status: StatusCode,
    },
    /// A certificate, token or password is invalid. The request was not sent.
    #[error("{0}")]
    Security(String),
    /// The path or a header of the request is invalid, so it was not sent; or it reads a value above the size limit.
    #[error("invalid request: {0}")]
    Request(String),
    /// The connection could not be established. The request was not sent.
    #[error("cannot connect to {url}: {reason}")]
    Unreachable {
        /// The node's URL.
        url: String,
        /// The underlying error message.
        reason: String,
    },
    /// The connection broke, or the response was not valid HTTP. A write may have been applied.
    #[error("no response from {url}: {reason}; a write may or may not have been applied")]
    Broken {
        /// The node's URL.
        url: String,
        /// The underlying error message.
        reason: String,
    },
    /// No response arrived before the timeout. A write may have been applied.
    #[error("no response from {url} within {timeout_ms} ms; a write may or may not have been applied")]
    TimedOut {
        /// The node's URL.
        url: String,
        /// The timeout in milliseconds.
        timeout_ms: u128,
    },
}

/// The reason why [`Client::fetch`] failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The request received no response.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The path, status and body of a response other than 2xx.
    #[error("{0}: {status} {body}", status = .1.as_u16(), body = String::from_utf8_lossy(.2))]
    Status(String, StatusCode, bytes::Bytes),
    /// The response for this path is malformed.
    #[error("{0}: {1}")]
    Invalid(String, InvalidResponse),
}

impl Client {
    /// Creates a client that distributes requests round-robin over `urls` (`http://HOST:PORT`).
    pub fn new(urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Client, ClientError> {
        Self::with_security(urls, Security::default())
    }

    /// Like [`Client::new`], with credentials and TLS settings.
    pub fn with_security(
        urls: impl IntoIterator<Item = impl Into<String>>,
        security: Security,
    ) -> Result<Client, ClientError> {
        Self::for_cluster(urls, security, None)
    }

    /// Like [`Client::with_security`], for the cluster with this id.
    ///
    /// Without an id, the client takes the cluster of the URLs that respond at first. If they disagree, it takes that of
    /// a majority of `urls`, or fails with [`ClientError::DifferentClusters`]. It never changes its cluster.
    pub fn for_cluster(
        urls: impl IntoIterator<Item = impl Into<String>>,
        security: Security,
        id: Option<ClusterId>,
    ) -> Result<Client, ClientError> {
        let bases = urls.into_iter().map(|url| base(&url.into())).collect::<Result<Vec<String>, ClientError>>()?;
        if bases.is_empty() {
            return Err(ClientError::Url(String::new()));
        }
        let connector = security.connector(&bases)?;
        let connections = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_PER_NODE)
            .http1_max_headers(MAX_RESPONSE_HEADERS)
            .build(connector);
        Ok(Client {
            connections,
            security,
            identity: Arc::new(Mutex::new(Identity::new(&bases, id))),
            surveyed_at: tokio::sync::Mutex::default(),
            bases,
            next: AtomicUsize::new(0),
            timeout: RESPONSE_TIMEOUT,
            max_response_bytes: MAX_RESPONSE_BYTES,
        })
    }

    /// Returns a client for other URLs of the same cluster, with the same credentials and its own connections.
    pub fn for_urls(&self, urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Client, ClientError> {
        Ok(Client { identity: Arc::clone(&self.identity), ..Self::with_security(urls, self.security.clone())? })
    }

    /// Sets a function that is told about a URL in another cluster, and about a cluster that only a minority of the URLs
    /// has reported. The function must not use the client.
    pub fn with_warning_handler(self, warn: fn(&str)) -> Client {
        self.identity().set_warning_handler(warn);
        self
    }

    /// Returns the id of the client's cluster, or `None` if it was not given and no node has reported it yet.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity().id()
    }

    /// Chooses the cluster now, if the next request would have to. Fails with [`ClientError::DifferentClusters`].
    pub async fn identify(&self) -> Result<(), ClientError> {
        if self.identity().needs_survey() {
            let called_at = Instant::now();
            let mut surveyed_at = self.surveyed_at.lock().await;
            if surveyed_at.is_none_or(|at| at < called_at) {
                Box::pin(self.survey(BTreeMap::new())).await;
                *surveyed_at = Some(Instant::now());
            }
        }
        Ok(self.identity().check_agreement()?)
    }

    /// Asks all configured URLs for their cluster again, and returns the URLs that are not known to be in another one.
    /// Fails like [`Client::identify`].
    pub async fn verify_urls(&self) -> Result<Vec<String>, ClientError> {
        self.survey(BTreeMap::new()).await;
        let identity = self.identity();
        identity.check_agreement()?;
        Ok(self.bases.iter().filter(|url| !identity.is_wrong(url)).cloned().collect())
    }

    /// Sets the response timeout, which restarts whenever bytes arrive. The default is [`RESPONSE_TIMEOUT`].
    ///
    /// A request body extends it by 4 s per MiB, and by up to 256 s per MiB while the node responds to probes.
    pub fn with_timeout(mut self, timeout: Duration) -> Client {
        self.timeout = timeout;
        self
    }

    /// Sets the maximum size of a response body in bytes. The default is [`MAX_RESPONSE_BYTES`].
    pub fn with_max_response_bytes(mut self, bytes: usize) -> Client {
        self.max_response_bytes = bytes;
        self
    }

    /// Returns the client's credentials and TLS settings.
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.bases.len()
    }

    /// Returns the URL of the node with this index, modulo the number of nodes.
    pub fn url(&self, node: usize) -> &str {
        self.bases.get(node % self.bases.len()).map_or("", String::as_str)
    }

    /// Sends a request once and reads the whole response. It is repeated only if a pooled connection was closed before
    /// any of it was written, or if the node has refused it because the client did not know the cluster id yet.
    ///
    /// If the request has a `Dunlin-Cluster` header, the caller must check the origin of the response.
    pub async fn send(&self, request: Request) -> Result<Response, ClientError> {
        self.send_within(request, self.timeout).await
    }

    /// Like [`Client::send`], but leaves the body of a 2xx response unread, so that it can have any size. The
    /// [`Response`] then has an empty body.
    pub async fn open(&self, request: Request) -> Result<(Response, ResponseBody), ClientError> {
        self.open_within(request, self.timeout).await
    }

    /// Like [`Client::send`], with an explicit timeout.
    pub(super) async fn send_within(&self, request: Request, timeout: Duration) -> Result<Response, ClientError> {
        let (response, mut body) = self.open_within(request, timeout).await?;
        body.collect_into(response, self.max_response_bytes).await
    }

    /// Like [`Client::open`], with an explicit timeout.
    pub(super) async fn open_within(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<(Response, ResponseBody), ClientError> {
        let turn = request.node.unwrap_or_else(|| self.next.fetch_add(1, Ordering::Relaxed));
        let base = self.url(turn);
        if request.headers.contains_key(header::CLUSTER) {
            return self.exchange(base, request, timeout).await;
        }
        self.identify().await?;
        // An accepted refusal has taught the client its cluster id, so there are at most two rounds.
        loop {
            let id = self.identity().id_to_send();
            let mut sent = request.clone();
            if sent.method.is_safe() && !sent.headers.contains_key(CACHE_CONTROL) {
                // The stored `Cache-Control` of a value may allow a proxy to serve it after it has changed.
                sent = sent.header(CACHE_CONTROL, "no-cache");
            }
            if let Some(id) = id {
                sent = sent.header(header::CLUSTER, &id.to_string());
            }
            let (response, body) = self.exchange(base, sent, timeout).await?;
            self.check_origin(base, &request, &response).await?;
            let has_learned_id = id == Some(UNKNOWN_CLUSTER) && self.identity().id_to_send() != id;
            let is_refused =
                matches!(response.status, StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE);
            if !is_refused || !has_learned_id {
                return Ok((response, body));
            }
        }
    }

    async fn check_origin(&self, base: &str, request: &Request, response: &Response) -> Result<(), ClientError> {
        let foreign = || ClientError::ForeignResponse { url: base.to_owned(), status: response.status };
        let Some(origin) = cluster_of(response) else {
            return if response.is_connection_refusal() { Ok(()) } else { Err(foreign()) };
        };
        if self.identity().id_to_send() == Some(UNKNOWN_CLUSTER) {
            Box::pin(self.survey(BTreeMap::from([(base.to_owned(), origin)]))).await;
        }
        self.identity().check_response(base, origin)?;
        if request.can_have(response) { Ok(()) } else { Err(foreign()) }
    }

    /// Adds the origins of the configured URLs to `found`, and records them.
    async fn survey(&self, mut found: BTreeMap<String, ClusterId>) {
        let mut probes = FuturesUnordered::new();
        for url in self.identity().seeds().clone() {
            probes.push(async move {
                let origin = cluster_of(&self.probe(&url).await?)?;
                Some((url, origin))
            });
        }
        // Each probe has its own timeout.
        let mut deadline = Instant::now() + RESPONSE_TIMEOUT;
        while let Ok(Some(origin)) = timeout_at(deadline, probes.next()).await {
            found.extend(origin);
            if self.identity().is_decisive(&found) {
                deadline = deadline.min(Instant::now() + SURVEY_GRACE);
            }
        }
        self.identity().record_survey(&found);
    }

    async fn probe(&self, url: &str) -> Option<Response> {
        let (response, mut body) =
            self.exchange(url, Request::raw(Method::GET, "/livez"), SURVEY_TIMEOUT).await.ok()?;
        within(url, SURVEY_TIMEOUT, body.collect_into(response, MAX_RESPONSE_BYTES)).await.ok()
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request, and returns the response of any server.
    async fn exchange(
        &self,
        base: &str,
        request: Request,
        timeout: Duration,
    ) -> Result<(Response, ResponseBody), ClientError> {
        let base = base.to_owned();
        let stalled = self.until_stalled(&base, timeout, request.body.len() as u64);
        let (head, incoming) = tokio::select! {
            biased;
            response = self.round_trip(&base, request) => response?.into_parts(),
            waited = stalled => return Err(ClientError::TimedOut { url: base.clone(), timeout_ms: waited.as_millis() }),
        };
        let mut response = Response { status: head.status, headers: head.headers, body: bytes::Bytes::new() };
        let mut body = ResponseBody { incoming: Some(incoming), failure: None, url: base, timeout };
        if !response.status.is_success() {
            response = body.collect_into(response, self.max_response_bytes).await?;
        }
        Ok((response, body))
    }

    /// Sends `GET path` to the node with index `node` and parses the JSON response. Any status but 2xx is an error.
    pub async fn fetch<T: DeserializeOwned>(&self, node: usize, path: &str) -> Result<T, FetchError> {
        let response = self.send(Request::raw(Method::GET, path).at(node)).await?;
        if !response.status.is_success() {
            return Err(FetchError::Status(path.into(), response.status, response.body));
        }
        response.parse().map_err(|error| FetchError::Invalid(path.into(), error))
    }

    /// Reads a key.
    pub async fn get(&self, key: &[u8]) -> Result<Response, ClientError> {
        self.send(Request::get(key)).await
    }

    /// Reads a key's headers without its value.
    pub async fn head(&self, key: &[u8]) -> Result<Response, ClientError> {
        self.send(Request::head(key)).await
    }

    /// Writes a value, replacing the versions that the coordinator reads.
    pub async fn put(&self, key: &[u8], value: impl Into<bytes::Bytes>) -> Result<Response, ClientError> {
        self.send(Request::put(key, value)).await
    }

    /// Deletes the versions of a key that the coordinator reads.
    pub async fn delete(&self, key: &[u8]) -> Result<Response, ClientError> {
        self.send(Request::delete(key)).await
    }

    /// Waits for as long as a request with a body of `bytes` may take, and returns that time.
    async fn until_stalled(&self, base: &str, timeout: Duration, bytes: u64) -> Duration {
        let at_rate = |rate| timeout.saturating_add(Duration::from_secs(bytes / rate));
        let started = Instant::now();
        let period = at_rate(BODY_BYTES_PER_SECOND);
        let probe = || Box::pin(within(base, timeout, self.round_trip(base, Request::raw(Method::GET, "/readyz"))));
        sleep(period).await;
        // The time for the name server does not count, and another lookup takes as long as that of the request.
        if let Some(host) = base.parse::<Uri>().ok().as_ref().and_then(Uri::host) {
            drop(Box::pin(tokio::net::lookup_host((host.trim_matches(['[', ']']), 0))).await);
        }
        let mut waited = period;
        while waited.saturating_add(period) <= at_rate(MIN_BODY_BYTES_PER_SECOND) && probe().await.is_ok() {
            sleep(period).await;
            waited = started.elapsed();
        }
        waited
    }

    async fn round_trip(&self, base: &str, request: Request) -> Result<hyper::Response<Incoming>, ClientError> {
        let Request { method, path, mut headers, invalid_header, body, .. } = request;
        if let Some(name) = invalid_header {
            return Err(ClientError::Request(format!("the value of {name} contains a control character")));
        }
        if body.is_empty() && (method == Method::PUT || method == Method::POST) {
            // hyper omits `Content-Length` for an empty body, and the server would respond with 411.
            headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
        }
        self.security.add_authorization(&mut headers);
        let uri: Uri =
            format!("{base}{path}").parse().map_err(|_| ClientError::Request(format!("{path} is not a valid path")))?;
        let mut sent = hyper::Request::new(Full::new(body));
        *sent.method_mut() = method;
        *sent.uri_mut() = uri;
        *sent.headers_mut() = headers;
        self.connections.request(sent).await.map_err(|error| {
            let url = base.to_owned();
            let reason = cause(&error);
            if error.is_connect() {
                ClientError::Unreachable { url, reason }
            } else {
                ClientError::Broken { url, reason }
            }
        })
    }
}

impl ResponseBody {
    /// Returns the next bytes, or `None` at the end. Fails if none arrive within the timeout of the request.
    pub async fn next(&mut self) -> Result<Option<bytes::Bytes>, ClientError> {
        let Self { incoming: Some(incoming), failure, url, timeout } = self else { return Ok(None) };
        if let Some(error) = failure {
            return Err(error.clone());
        }
        let url = url.as_str();
        let next = async {
            while let Some(frame) = incoming.frame().await {
                let frame = frame.map_err(|error| ClientError::Broken { url: url.to_owned(), reason: cause(&error) });
                let frame = frame.inspect_err(|error| *failure = Some(error.clone()))?;
                if let Ok(bytes) = frame.into_data() {
                    return Ok(Some(bytes));
                }
            }
            Ok(None)
        };
        within(url, *timeout, next).await
    }

    /// Returns `response` with the unread body, if there is one.
    async fn collect_into(&mut self, response: Response, max_bytes: usize) -> Result<Response, ClientError> {
        let Some(incoming) = &self.incoming else { return Ok(response) };
        let size = incoming.size_hint().lower();
        if size > max_bytes as u64 && response.headers.contains_key(ETAG) {
            let reason = format!("the value has {size} bytes, above the limit of {max_bytes}; read it as a stream");
            return Err(ClientError::Request(reason));
        }
        let mut body = Vec::with_capacity(max_bytes.min(MAX_RESPONSE_BYTES).min(size as usize));
        while let Some(bytes) = self.next().await? {
            if body.len() + bytes.len() > max_bytes {
                let reason = format!("the response exceeds the length limit of {max_bytes} bytes");
                return Err(ClientError::Broken { url: self.url.clone(), reason });
            }
            body.extend_from_slice(&bytes);
        }
        self.incoming = None;
        Ok(Response { body: body.into(), ..response })
    }
}

async fn within<T>(
    url: &str,
    timeout: Duration,
    pending: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let timed_out = |_| Err(ClientError::TimedOut { url: url.to_owned(), timeout_ms: timeout.as_millis() });
    tokio::time::timeout(timeout, pending).await.unwrap_or_else(timed_out)
}

/// Returns the message of the innermost cause. hyper's outer errors only read "client error".
fn cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

/// Checks that `url` has only a scheme and an authority, and strips any trailing slash.
fn base(url: &str) -> Result<String, ClientError> {
    let usable = url.parse::<Uri>().ok().filter(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && uri.path() == "/"
    });
    match usable {
        Some(uri) if uri.query().is_none() && !url.contains('@') => Ok(url.trim_end_matches('/').to_owned()),
        _ => Err(ClientError::Url(without_secrets(url))),
    }
}

/// Hides the parts of a URL that can have credentials.
fn without_secrets(url: &str) -> String {
    let url = url.rsplit_once('@').map_or_else(|| url.to_owned(), |(_, host)| format!("...@{host}"));
    url.split_once('?').map_or_else(|| url.clone(), |(start, _)| format!("{start}?..."))
}

/// Returns `None` unless the response is from a Dunlin node.
fn cluster_of(response: &Response) -> Option<ClusterId> {
    response.header(header::CLUSTER)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn write_with_an_invalid_context_is_not_sent_without_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new([format!("http://{}", listener.local_addr().unwrap())]).unwrap();
        let outcome = client.send(Request::put(b"key", "value").context("token\r")).await;
        assert!(matches!(outcome, Err(ClientError::Request(_))), "{outcome:?}");
    }

    #[tokio::test]
    async fn slow_request_and_response_outlast_the_timeout() {
        use std::io::{Read, Write};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new([format!("http://{}", listener.local_addr().unwrap())]).unwrap();
        let node = std::thread::spawn(move || {
            let [mut put, mut probe] = [(); 2].map(|()| listener.accept().unwrap().0);
            probe.read_exact(&mut [0]).unwrap();
            probe.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            write!(put, "HTTP/1.1 200 OK\r\nDunlin-Cluster: {}\r\nContent-Length: 30\r\n\r\n", ClusterId(1)).unwrap();
            for _ in 0..30 {
                std::thread::sleep(Duration::from_millis(50));
                put.write_all(b"x").unwrap();
            }
            put
        });
        let response = client.with_timeout(Duration::from_secs(1)).put(b"key", vec![0; 20_000]).await;
        assert_eq!(response.unwrap().body.len(), 30);
        node.join().unwrap();
    }

    #[test]
    fn node_url_has_only_scheme_and_authority() {
        assert_eq!(base("http://127.0.0.1:8101/").as_deref(), Ok("http://127.0.0.1:8101"));
        assert_eq!(base("http://[::1]:8101").as_deref(), Ok("http://[::1]:8101"));
        assert_eq!(base("https://a").as_deref(), Ok("https://a"));
        for url in ["", "127.0.0.1:8101", "http://a/kv", "http://a?x", "ftp://a"] {
            assert!(base(url).is_err(), "{url}");
        }
        assert!(Client::new(Vec::<String>::new()).is_err());
    }
}
