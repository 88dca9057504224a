//! Transfers of large values with bounded memory: uploads in parts, and downloads that resume after a failure.

use super::cluster::Cluster;
use super::connection::ResponseBody;
use super::request::{Request, Response, escaped};
use super::request_error::{Problem, RequestError};
use super::retry::{InDoubt, RetryPolicy};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{UploadBegun, UploadInfo, UploadRequest};
use hyper::header::{IF_RANGE, RANGE};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of parts in an upload.
const MAX_PARTS: u64 = 10_000;

/// The smallest part size that [`Upload::part_size`] recommends. A failure repeats at most one part.
const MIN_PART_BYTES: u64 = 8 << 20;

/// Maximum number of times that a download resumes without receiving a byte in between.
const MAX_RESUMES_WITHOUT_PROGRESS: u32 = 8;

/// The attributes of a value that is uploaded in parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadOptions {
    /// The value's content type. The default is `application/octet-stream`.
    pub content_type: Option<String>,
    /// The value's metadata, keyed by name without the `Dunlin-Meta-` prefix.
    pub metadata: BTreeMap<String, String>,
    /// The value's stored headers, such as `content-encoding`, keyed by lowercase name.
    pub headers: BTreeMap<String, String>,
    /// The value's time to live from the completion on, such as `10m` or `none`. The default is that of its namespace.
    pub ttl: Option<String>,
}

/// A value that is sent in parts, and that appears whole or not at all. Every request is safe to repeat, so all of them
/// fail over to other nodes. The cluster discards an upload that has been idle for 24 hours.
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster) -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin_client::{Download, Request, Upload, UploadOptions};
///
/// let upload = Upload::begin(&cluster, b"film", &UploadOptions::default()).await?;
/// upload.put_part(1, "first half, ").await?;
/// upload.put_part(2, "second half").await?;
/// upload.complete(|request| request).await?;
///
/// let mut download = Download::start(&cluster, Request::get(b"film")).await?;
/// while let Some(bytes) = download.next().await? {
///     println!("{} bytes", bytes.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Upload {
    cluster: Cluster,
    id: String,
    /// Orders the completion among the calls on this key. A resumed upload does not know its key.
    key: Option<Bytes>,
}

/// A value that is read piece by piece. If the connection breaks, the rest comes from another node.
#[derive(Debug)]
pub struct Download {
    cluster: Cluster,
    request: Request,
    response: Response,
    body: ResponseBody,
    position: DownloadPosition,
}

/// A position in one version of a value. Store it to continue a download in another process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DownloadPosition {
    /// The ETag of the key when the download started.
    pub etag: String,
    /// The size of the value in bytes.
    pub size: u64,
    /// The number of bytes before the position.
    pub offset: u64,
}

impl Upload {
    /// Returns a part size in bytes with which a value of `size` bytes stays within the limit of 10,000 parts.
    pub fn part_size(size: u64) -> u64 {
        size.div_ceil(MAX_PARTS).max(MIN_PART_BYTES)
    }

    /// Writes a value that is in memory.
    pub(super) async fn put(cluster: &Cluster, key: &[u8], value: Bytes) -> Result<(), RequestError> {
        let upload = Upload::begin(cluster, key, &UploadOptions::default()).await?;
        let result = async {
            for (number, part) in (1..).zip(value.chunks(Upload::part_size(value.len() as u64) as usize)) {
                upload.put_part(number, value.slice_ref(part)).await?;
            }
            upload.complete(|request| request).await.map(drop)
        };
        let result = result.await;
        if matches!(result, Err(RequestError::Refused(_))) {
            // If this fails too, the upload expires.
            _ = upload.abort().await;
        }
        result
    }

    /// Creates an upload for `key`. Requires write access to the key.
    pub async fn begin(cluster: &Cluster, key: &[u8], options: &UploadOptions) -> Result<Upload, RequestError> {
        Upload::begin_with(cluster, key, options, |request| request).await
    }

    /// Like [`Self::begin`], but `adapt` can add headers to the request.
    pub async fn begin_with(
        cluster: &Cluster,
        key: &[u8],
        options: &UploadOptions,
        adapt: impl FnOnce(Request) -> Request,
    ) -> Result<Upload, RequestError> {
        let UploadOptions { content_type, metadata, headers, ttl } = options.clone();
        let key_b64 = Some(STANDARD.encode(key));
        let ttl = ttl.map(Into::into);
        let body = UploadRequest { key: None, key_b64, content_type, ttl, metadata, headers };
        let unnamed = Upload::resume(cluster, "");
        let response = unnamed.cluster.send(adapt(Request::raw(Method::POST, "/uploads").json(&body))).await?;
        Ok(Upload { id: response.parse::<UploadBegun>()?.id, key: Some(Bytes::copy_from_slice(key)), ..unnamed })
    }

    /// Returns the upload with this [`id`](Self::id). Sends no request; [`Self::parts`] shows which parts it has.
    pub fn resume(cluster: &Cluster, id: &str) -> Upload {
        let retry = RetryPolicy { in_doubt: InDoubt::Retry, ..cluster.retry_policy() };
        Upload { cluster: cluster.with_retry_policy(retry), id: id.to_owned(), key: None }
    }

    /// Returns the id, which any node accepts.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the size of each stored part by number, or `None` if the upload was completed, aborted or has expired.
    pub async fn parts(&self) -> Result<Option<BTreeMap<u32, u64>>, RequestError> {
        let response = self.cluster.send(self.request(Method::GET, "")).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(Some(
            response.parse::<UploadInfo>()?.parts.into_iter().map(|part| (part.number.into(), part.size)).collect(),
        ))
    }

    /// Stores or replaces part `number` (1 to 10,000). Parts may be sent in any order and concurrently.
    pub async fn put_part(&self, number: u32, bytes: impl Into<Bytes>) -> Result<(), RequestError> {
        self.put_part_with(number, bytes, |request| request).await
    }

    /// Like [`Self::put_part`], but `adapt` can add headers to the request.
    pub async fn put_part_with(
        &self,
        number: u32,
        bytes: impl Into<Bytes>,
        adapt: impl FnOnce(Request) -> Request,
    ) -> Result<(), RequestError> {
        self.cluster.send(adapt(self.request(Method::PUT, &format!("/{number}")).body(bytes))).await.map(drop)
    }

    /// Joins the parts and writes the value. `customize` can add a context, a condition or query parameters, as for a
    /// PUT. If the write is refused, the upload stays open.
    pub async fn complete(&self, customize: impl FnOnce(Request) -> Request) -> Result<Response, RequestError> {
        self.cluster.send(customize(self.completion())).await
    }

    /// Returns the request that [`Self::complete`] sends. However often it is sent, it writes the value at most once.
    pub fn completion(&self) -> Request {
        Request { key: self.key.clone(), ..self.request(Method::POST, "/complete") }
    }

    /// Discards the upload and its parts.
    pub async fn abort(self) -> Result<(), RequestError> {
        self.cluster.send(self.request(Method::DELETE, "")).await.map(drop)
    }

    fn request(&self, method: Method, suffix: &str) -> Request {
        Request::raw(method, format!("/uploads/{}{suffix}", escaped(self.id.as_bytes())))
    }
}

impl Download {
    /// Sends a [`Request::get`], and returns once the value starts to arrive. A key without a value (404) or with
    /// siblings (409) is a [`RequestError::Refused`].
    pub async fn start(cluster: &Cluster, request: Request) -> Result<Download, RequestError> {
        let (response, body) = cluster.open(request.clone()).await?;
        if response.status != StatusCode::OK {
            return Err(RequestError::Refused(Problem::parse(&response)));
        }
        let size = response.header("content-length").and_then(|length| length.parse().ok());
        let (etag, size) = response.header("etag").zip(size).ok_or_else(|| invalid("no ETag or Content-Length"))?;
        let position = DownloadPosition { etag: etag.to_owned(), size, offset: 0 };
        Ok(Download { cluster: cluster.clone(), request, response, body, position })
    }

    /// Continues an earlier download of the same `request` at `position`, which must be before the end. Fails with status
    /// 412 if the key has changed since.
    pub async fn resume(
        cluster: &Cluster,
        request: Request,
        position: DownloadPosition,
    ) -> Result<Download, RequestError> {
        let DownloadPosition { etag, size, offset } = &position;
        let rest = request.clone().header(RANGE, &format!("bytes={offset}-")).header(IF_RANGE, etag);
        let (response, body) = cluster.open(rest).await?;
        if response.header("content-range")
            != Some(format!("bytes {offset}-{}/{size}", size.saturating_sub(1)).as_str())
        {
            let detail = "the value changed during the download";
            return Err(RequestError::refused(StatusCode::PRECONDITION_FAILED, "precondition_failed", detail));
        }
        Ok(Download { cluster: cluster.clone(), request, response, body, position })
    }

    /// Returns the status and headers of the latest response. Its body is empty.
    pub fn response(&self) -> &Response {
        &self.response
    }

    /// Returns the position after the bytes that [`Self::next`] has returned.
    pub fn position(&self) -> &DownloadPosition {
        &self.position
    }

    /// Returns the next bytes, or `None` at the end of the value. All bytes belong to one version: if the connection
    /// breaks and the key has changed, this fails with status 412.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RequestError> {
        let mut resumes = 0;
        while self.position.offset < self.position.size {
            match self.body.next().await {
                Ok(Some(bytes)) => {
                    self.position.offset += bytes.len() as u64;
                    return Ok(Some(bytes));
                }
                Ok(None) => return Err(invalid("the body is shorter than the value")),
                Err(error) if resumes == MAX_RESUMES_WITHOUT_PROGRESS => {
                    return Err(RequestError::Unavailable(error.to_string()));
                }
                Err(_) => *self = Self::resume(&self.cluster, self.request.clone(), self.position.clone()).await?,
            }
            resumes += 1;
        }
        Ok(None)
    }
}

fn invalid(reason: &str) -> RequestError {
    RequestError::OutcomeUnknown(format!("invalid response: {reason}"))
}
