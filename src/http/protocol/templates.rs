//! Prepared header maps for successful reads and writes. Cloning a map costs less than half as much as building it.

use super::request_headers::RareHeaders;
use super::response::{self, Response};
use dunlin_api::header::{ACKS, CLUSTER, CONTEXT, NODE};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LAST_MODIFIED};

/// The header maps of one node.
#[derive(Debug)]
pub(crate) struct HeaderTemplates {
    identity: Vec<(HeaderName, HeaderValue)>,
    write: HeaderMap,
    read: HeaderMap,
}

impl HeaderTemplates {
    pub(crate) fn new(cluster: &str, node: &str) -> HeaderTemplates {
        let identity: Vec<(HeaderName, HeaderValue)> = [(CLUSTER, cluster), (NODE, node)]
            .into_iter()
            .filter_map(|(name, text)| Some((name, HeaderValue::from_str(text).ok()?)))
            .collect();
        let template = |variable: &[HeaderName]| {
            let mut response = response::empty(StatusCode::OK);
            for name in variable {
                response.headers_mut().insert(name, HeaderValue::from_static(""));
            }
            response.headers_mut().extend(identity.iter().cloned());
            response
        };
        let write = template(&[ETAG, CONTEXT, ACKS, LAST_MODIFIED]);
        let mut read = template(&[ETAG, CONTEXT, ACKS, LAST_MODIFIED, CONTENT_TYPE]);
        response::set_untrusted(&mut read);
        response::set_revalidate(&mut read);
        HeaderTemplates { identity, write: write.into_parts().0.headers, read: read.into_parts().0.headers }
    }

    /// Returns the headers of a write, given the values of `ETag`, `Dunlin-Context`, `Dunlin-Acks` and `Last-Modified`.
    pub(crate) fn write(&self, values: [HeaderValue; 4]) -> HeaderMap {
        fill(&self.write, values)
    }

    /// Like [`Self::write`], with `Content-Type` as the last value. Includes the headers of
    /// [`response::set_untrusted`] and [`response::set_revalidate`].
    pub(crate) fn read(&self, values: [HeaderValue; 5]) -> HeaderMap {
        fill(&self.read, values)
    }

    /// Adds the headers that identify the node, unless the response has them from a template.
    pub(crate) fn set_identity(&self, response: &mut Response) {
        if !response.headers().has(CLUSTER) {
            response.headers_mut().extend(self.identity.iter().cloned());
        }
    }
}

/// Replaces the first values of `template`. A map iterates in the order of insertion. The `http` crate guarantees the
/// order only within one of its versions, so a test checks it.
fn fill<const N: usize>(template: &HeaderMap, values: [HeaderValue; N]) -> HeaderMap {
    let mut headers = template.clone();
    for (value, slot) in values.into_iter().zip(headers.values_mut()) {
        *slot = value;
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_gets_its_own_name() {
        let templates = HeaderTemplates::new("dunlin-cluster", "dunlin-node");
        let write = templates.write([ETAG, CONTEXT, ACKS, LAST_MODIFIED].map(HeaderValue::from_name));
        let read = templates.read([ETAG, CONTEXT, ACKS, LAST_MODIFIED, CONTENT_TYPE].map(HeaderValue::from_name));
        for name in [ETAG, CONTEXT, ACKS, LAST_MODIFIED, CLUSTER, NODE] {
            assert_eq!(write.get(&name).unwrap(), name.as_str());
            assert_eq!(read.get(&name).unwrap(), name.as_str());
        }
        assert_eq!(read.get(CONTENT_TYPE).unwrap(), "content-type");
        assert_eq!((write.len(), read.len()), (6, 11));
    }
}
