//! Gives each representation of a key its own entity tag (RFC 9110, section 8.8.1).
//!
//! The tag of a raw value is the context token. Other representations add a dot, which no token contains, and their name.

use crate::protocol::accept::Format;
use crate::protocol::response::{self, Response};
use dunlin_service::kv::{EntityTags, Preconditions};
use hyper::StatusCode;
use hyper::header::ETAG;

/// The end of the entity tags of one representation.
#[derive(Clone, Copy)]
pub(super) struct TagSuffix(&'static str);

impl TagSuffix {
    pub(super) fn of(format: Format) -> TagSuffix {
        match format {
            Format::Raw => TagSuffix(""),
            Format::Envelope => TagSuffix(".json"),
            Format::Multipart => TagSuffix(".multipart"),
        }
    }

    /// Removes the tags of other representations from `If-None-Match`, so that they cause no 304.
    pub(super) fn retain_own(self, preconditions: &mut Preconditions) {
        if let Some(EntityTags::Listed(tags)) = &mut preconditions.if_none_match {
            tags.retain(|tag| if self.0.is_empty() { !tag.contains('.') } else { tag.contains(self.0) });
        }
    }

    /// Adds the suffix to the tag of a response that has or confirms the representation.
    pub(super) fn append(self, response: &mut Response) {
        if !self.0.is_empty()
            && matches!(response.status(), StatusCode::OK | StatusCode::NOT_MODIFIED)
            && let Some(start) = response.headers().get(ETAG).and_then(|tag| tag.to_str().ok()?.strip_suffix('"'))
        {
            let tag = format!("{start}{}\"", self.0);
            response::set(response, ETAG, tag);
        }
    }
}
