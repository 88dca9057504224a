//! The parsed result of reading a key.

use super::request::{InvalidResponse, Request, Response};
use bytes::Bytes;
use dunlin_api::{Siblings, Timestamp, header};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderName, IF_MATCH, IF_NONE_MATCH};
use std::collections::BTreeMap;

/// The values of a key: none, one, or several siblings from concurrent writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult {
    /// The values, newest first. Of racing plain writes, a node returns only the newest by default.
    pub siblings: Vec<Sibling>,
    /// The siblings that did not fit in the response. The context does not cover them.
    pub omitted: Vec<OmittedSibling>,
    /// The causal context of this read. A write that carries it replaces exactly the versions that were read.
    pub context: String,
}

/// One value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The value's bytes.
    pub value: Bytes,
    /// The `Content-Type` that the value was written with.
    pub content_type: String,
    /// The value's `Dunlin-Meta-*` headers, keyed by lowercase name without the prefix.
    pub metadata: BTreeMap<String, String>,
    /// The stored headers, keyed by lowercase name. If they include `content-encoding`, `value` is still encoded.
    pub headers: BTreeMap<String, String>,
    /// When the value expires, by the cluster time.
    pub expires_at: Option<Timestamp>,
}

/// A sibling whose value is too large for the response that lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OmittedSibling {
    /// Reads the value as the `sibling` query parameter of a GET or a [`Download`](super::Download).
    pub id: String,
    /// The size of the value in bytes.
    pub size: u64,
}

impl ReadResult {
    /// Parses a 200, 404 or 409 response to a GET. Fails for any other response, and if it is malformed.
    pub fn parse(response: &Response) -> Result<ReadResult, InvalidResponse> {
        let context = response.context().ok_or(InvalidResponse::Field("Dunlin-Context"))?.to_owned();
        match response.status {
            StatusCode::NOT_FOUND => Ok(ReadResult { siblings: Vec::new(), omitted: Vec::new(), context }),
            StatusCode::CONFLICT => {
                let conflict: Siblings = response.parse()?;
                let mut siblings = Vec::new();
                let mut omitted = Vec::new();
                for sibling in conflict.siblings {
                    if sibling.value_b64.is_none() {
                        omitted.push(OmittedSibling { id: sibling.id, size: sibling.size });
                        continue;
                    }
                    let value = sibling.value_bytes().ok_or(InvalidResponse::Field("value_b64"))?.into();
                    let content_type = sibling.content_type;
                    let metadata = sibling.metadata.unwrap_or_default();
                    let headers = sibling.headers.unwrap_or_default();
                    siblings.push(Sibling { value, content_type, metadata, headers, expires_at: sibling.expires_at });
                }
                Ok(ReadResult { omitted, siblings, context: conflict.context })
            }
            StatusCode::OK => Ok(ReadResult { siblings: vec![single_value(response)?], omitted: Vec::new(), context }),
            _ => Err(InvalidResponse::Field("status")),
        }
    }

    /// Returns a write with the attributes of the newest sibling, except for its expiry. It fails if the key has changed.
    pub(super) fn replacement(&self, key: &[u8], value: Bytes) -> Result<Request, InvalidResponse> {
        let mut request = Request::put(key, value);
        let Some(newest) = self.siblings.first() else { return Ok(request.header(IF_NONE_MATCH, "*")) };
        for (name, value) in &newest.metadata {
            let name = HeaderName::try_from(format!("{}{name}", header::META_PREFIX));
            request = request.header(name.map_err(|_| InvalidResponse::Field("metadata"))?, value);
        }
        for name in header::STORED {
            if let Some(value) = newest.headers.get(name.as_str()) {
                request = request.header(name, value);
            }
        }
        Ok(request.header(CONTENT_TYPE, &newest.content_type).header(IF_MATCH, &format!("\"{}\"", self.context)))
    }

    /// Returns the value if the key has exactly one.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.siblings[..] {
            [only] if self.omitted.is_empty() => Some(&only.value),
            _ => None,
        }
    }
}

fn single_value(response: &Response) -> Result<Sibling, InvalidResponse> {
    let text = |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let named = response
        .headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix(header::META_PREFIX)?.to_owned(), text(value))));
    let content_type = response.headers.get(CONTENT_TYPE).map(text).unwrap_or_default();
    let expires_at = serde_json::from_value(response.header(header::EXPIRES_AT).into())?;
    Ok(Sibling {
        value: response.body.clone(),
        content_type,
        metadata: named.collect(),
        headers: response.stored_headers(),
        expires_at,
    })
}
