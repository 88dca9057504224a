//! What a key holds, as a client reads it.

use super::request::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The values of a key: none, one, or several that were written by clients who had not seen one another's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult {
    /// The newest first.
    pub siblings: Vec<Sibling>,
    /// How many more there are, too long to come with the others: each can be read by `?sibling=`.
    pub omitted: usize,
    /// What was seen. Hand it back with a write, and exactly that is superseded.
    pub context: String,
}

/// One value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// Its bytes.
    pub value: Bytes,
    /// As it was written with.
    pub content_type: String,
    /// The `Dunlin-Meta-*` headers it was written with; names in lower case.
    pub metadata: BTreeMap<String, String>,
}

/// What matters here of the problem `siblings`.
#[derive(Deserialize)]
struct Conflict {
    context: String,
    siblings: Vec<SiblingJson>,
}

#[derive(Deserialize)]
struct SiblingJson {
    /// None if it did not fit.
    value_b64: Option<String>,
    content_type: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

impl ReadResult {
    /// Understands the answer to a GET (200, 404 or 409); what is wrong with it otherwise.
    pub fn parse(answer: &Response) -> Result<ReadResult, String> {
        let context = || answer.context().unwrap_or_default().to_owned();
        match answer.status {
            StatusCode::NOT_FOUND => Ok(ReadResult { siblings: Vec::new(), omitted: 0, context: context() }),
            StatusCode::CONFLICT => {
                let conflict: Conflict = serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
                let all = conflict.siblings.len();
                let siblings: Vec<Sibling> =
                    conflict.siblings.into_iter().filter_map(SiblingJson::sibling).collect::<Result<_, _>>()?;
                Ok(ReadResult { omitted: all - siblings.len(), siblings, context: conflict.context })
            }
            _ => Ok(ReadResult { siblings: vec![single_value(answer)], omitted: 0, context: context() }),
        }
    }

    /// The value, if there is one and no other.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.siblings[..] {
            [only] => Some(&only.value),
            _ => None,
        }
    }
}

impl SiblingJson {
    fn sibling(self) -> Option<Result<Sibling, String>> {
        let SiblingJson { value_b64, content_type, metadata } = self;
        let value = STANDARD.decode(value_b64?).map_err(|error| error.to_string());
        Some(value.map(|value| Sibling { value: value.into(), content_type, metadata }))
    }
}

fn single_value(answer: &Response) -> Sibling {
    let text = |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let named = answer
        .headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix("dunlin-meta-")?.to_owned(), text(value))));
    let content_type = answer.headers.get(CONTENT_TYPE).map(text).unwrap_or_default();
    Sibling { value: answer.body.clone(), content_type, metadata: named.collect() }
}
