//! Content negotiation with the `Accept` and `Accept-Encoding` headers (RFC 9110, section 12.5).

use super::problem::Problem;
use super::request_headers::RareHeaders;
use dunlin_api::{Code, SIBLINGS_JSON};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, ACCEPT_ENCODING};

/// One part per value.
pub(crate) const MULTIPART: &str = "multipart/mixed";

/// One listing item per line.
pub(crate) const NDJSON: &str = "application/x-ndjson";

/// The representation of a key's values that the client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// The bytes of the single value. Siblings result in a 409.
    Raw,
    /// The [`SIBLINGS_JSON`] envelope.
    Envelope,
    /// A [`MULTIPART`] body.
    Multipart,
}

/// The media ranges of the `Accept` header, each with its quality value in thousandths.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Accept {
    ranges: Vec<(String, u32)>,
}

impl Accept {
    /// Parses the header. If it is absent or has no valid range, every type is acceptable.
    pub(crate) fn parse(headers: &HeaderMap) -> Accept {
        // Fast path: curl and most libraries send `*/*`, which is equivalent to no header. Generated Java clients name only
        // the type of errors, unless the response is JSON.
        if !headers.has(ACCEPT)
            || headers.get_all(ACCEPT).iter().all(|line| line == "*/*" || line == "application/problem+json")
        {
            return Accept::default();
        }
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        Accept { ranges: values.flat_map(|value| value.split(',')).filter_map(range).collect() }
    }

    /// Returns the envelope or multipart format if its type is listed explicitly and no wildcard has a higher quality.
    pub(crate) fn format(&self) -> Format {
        let any = self.ranges.iter().filter(|(range, _)| range.ends_with("/*")).map(|(_, weight)| *weight).max();
        let named = |name: &str| {
            let weight = self.ranges.iter().find(|(range, _)| range == name).map_or(0, |(_, weight)| *weight);
            (weight > 0 && weight >= any.unwrap_or(0)).then_some(weight)
        };
        match (named(SIBLINGS_JSON), named(MULTIPART)) {
            (Some(envelope), multipart) if envelope >= multipart.unwrap_or(0) => Format::Envelope,
            (_, Some(_)) => Format::Multipart,
            _ => Format::Raw,
        }
    }

    /// Returns whether `media_type` is listed explicitly, with a nonzero quality.
    pub(crate) fn names(&self, media_type: &str) -> bool {
        self.ranges.iter().any(|(range, weight)| range == media_type && *weight > 0)
    }

    /// Returns whether `content_type` is listed explicitly, and `default` has no higher quality.
    pub(crate) fn prefers(&self, content_type: &str, default: &str) -> bool {
        self.names(&essence(content_type)) && self.quality(content_type) >= self.quality(default)
    }

    /// Returns whether `content_type` is acceptable.
    pub(crate) fn allows(&self, content_type: &str) -> bool {
        self.ranges.is_empty() || self.quality(content_type) > 0
    }

    /// Returns the quality of the most specific range that matches `content_type`.
    fn quality(&self, content_type: &str) -> u32 {
        let essence = essence(content_type);
        let kind = format!("{}/*", essence.split('/').next().unwrap_or_default());
        let weight_of = |name: &str| self.ranges.iter().find(|(range, _)| range == name).map(|(_, weight)| *weight);
        weight_of(&essence).or_else(|| weight_of(&kind)).or_else(|| weight_of("*/*")).unwrap_or(0)
    }
}

/// Fails with 406 unless the request accepts one of `types` without a content coding.
pub(crate) fn check_types(headers: &HeaderMap, types: &[String]) -> Result<(), Problem> {
    let accept = Accept::parse(headers);
    if !types.iter().any(|media_type| accept.allows(media_type)) {
        let detail =
            format!("the response is available only as {}, which the Accept header excludes", types.join(" or "));
        return Err(Problem::new(Code::NotAcceptable, detail).allowed(types));
    }
    check_encoding(headers, None)
}

/// Fails with 406 if `Accept-Encoding` gives the quality 0 to a coding of a response with this `Content-Encoding`.
///
/// A coding that is merely not listed passes (RFC 9110, section 12.4.1). A value has only one representation, and many
/// libraries send `identity` by default because they leave decoding to the application.
pub(crate) fn check_encoding(headers: &HeaderMap, content_encoding: Option<&str>) -> Result<(), Problem> {
    // Most libraries send a list without quality values, which excludes nothing.
    if !headers.has(ACCEPT_ENCODING)
        || !headers.get_all(ACCEPT_ENCODING).iter().any(|line| line.as_bytes().contains(&b'='))
    {
        return Ok(());
    }
    let quality_of = |coding: &str| {
        let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
        let mut items = lines.flat_map(|line| line.split(','));
        items.find(|item| without_parameters(item).eq_ignore_ascii_case(coding)).map(weight)
    };
    for coding in content_encoding.unwrap_or("identity").split(',').map(str::trim) {
        if quality_of(coding).or_else(|| quality_of("*")) == Some(0) {
            let detail =
                format!("the response has the content coding {coding}, which the Accept-Encoding header excludes");
            return Err(Problem::new(Code::NotAcceptable, detail).allowed([coding]));
        }
    }
    Ok(())
}

fn range(item: &str) -> Option<(String, u32)> {
    let range = essence(item);
    range.contains('/').then_some((range, weight(item)))
}

/// Returns the quality value of a list item in thousandths.
fn weight(item: &str) -> u32 {
    let mut parameters = item.split(';').skip(1).map(str::trim);
    let weight = parameters.find_map(|parameter| parameter.strip_prefix("q=").or(parameter.strip_prefix("Q=")));
    let weight = weight.and_then(|weight| weight.parse::<f32>().ok()).unwrap_or(1.0);
    (weight.clamp(0.0, 1.0) * 1000.0) as u32
}

/// Returns `type/subtype` in lower case, without parameters.
fn essence(media_type: &str) -> String {
    without_parameters(media_type).to_ascii_lowercase()
}

fn without_parameters(item: &str) -> &str {
    item.split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    fn accept(value: &str) -> Accept {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_str(value).unwrap());
        Accept::parse(&headers)
    }

    #[test]
    fn envelope_and_multipart_must_be_requested_explicitly() {
        assert_eq!(Accept::default().format(), Format::Raw);
        assert_eq!(accept("*/*").format(), Format::Raw);
        assert_eq!(accept("application/*").format(), Format::Raw);
        assert_eq!(accept(SIBLINGS_JSON).format(), Format::Envelope);
        assert_eq!(accept("Application/VND.dunlin.siblings+json; q=0.5").format(), Format::Envelope);
        assert_eq!(accept("application/vnd.dunlin.siblings+json, */*").format(), Format::Envelope);
        assert_eq!(accept("application/vnd.dunlin.siblings+json;q=0.1, */*").format(), Format::Raw);
        assert_eq!(accept("application/vnd.dunlin.siblings+json;q=0").format(), Format::Raw);
        assert_eq!(accept(MULTIPART).format(), Format::Multipart);
        assert_eq!(
            accept("multipart/mixed;q=0.9, application/vnd.dunlin.siblings+json;q=0.8").format(),
            Format::Multipart
        );
    }

    #[test]
    fn wildcard_line_does_not_hide_other_accept_lines() {
        let lines = ["*/*", "text/plain;q=0"].map(|line| (ACCEPT, HeaderValue::from_static(line)));
        let both = Accept::parse(&HeaderMap::from_iter(lines));
        assert!(both.allows("image/png") && !both.allows("text/plain") && accept("*/*").allows("text/plain"));
    }

    #[test]
    fn most_specific_range_decides() {
        assert!(Accept::default().allows("text/plain") && accept("nonsense").allows("text/plain"));
        assert!(accept("text/*").allows("text/plain; charset=utf-8"));
        assert!(!accept("text/*, text/plain;q=0").allows("text/plain"));
        assert!(!accept("application/json").allows("text/plain"));
        assert!(accept("application/json, */*;q=0.1").allows("text/plain"));
    }
}
