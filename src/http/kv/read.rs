//! Chooses the representation of a read: one value, a conflict, the JSON envelope or multipart.

use super::key_response::{KeyResponse, Payload, ResponseToken, content_type_of};
use super::multipart;
use crate::protocol::accept::{Accept, Format, MULTIPART};
use crate::protocol::problem::Problem;
use crate::protocol::response::to_json;
use crate::protocol::values::{ValueEncoding, siblings_of};
use dunlin_api::{Code, Consistency, SIBLINGS_JSON, Siblings, Timestamp};
use dunlin_service::kv::{KeyValueService, ReadResponse, ReadStatus, Response, Selection, ServiceError, Sibling};
use hyper::StatusCode;

/// Maximum total size of the values in a 409 response, in bytes. It is small because clients read an error body in full
/// whether or not they need the values.
pub const MAX_CONFLICT_BYTES: usize = 1 << 20;

/// Maximum total size of the values in an envelope or multipart response, in bytes. The response is built in memory.
const MAX_ENVELOPE_BYTES: usize = 16 << 20;

/// Returns the response to a completed read.
pub(super) fn render(read: &ReadResponse<'_>, accept: &Accept, service: &KeyValueService) -> KeyResponse {
    let mut response = match &read.status {
        ReadStatus::Ok => representation(read, accept, service),
        // A 404 takes precedence over a condition (RFC 9110, section 13.2.1).
        ReadStatus::PreconditionFailed { .. } if is_not_found(read, accept) => representation(read, accept, service),
        ReadStatus::NotModified { context } => KeyResponse {
            status: StatusCode::NOT_MODIFIED,
            // A touch changes the expiry but not the ETag, and a cache updates its stored headers from this response.
            expires_at: raw_value(read, accept).and_then(|value| value.content.expires_at).map(Timestamp),
            token: Some(ResponseToken::Context(context.clone())),
            ..KeyResponse::default()
        },
        ReadStatus::PreconditionFailed { etag } => KeyResponse {
            token: Some(ResponseToken::EtagOnly(etag.clone())),
            ..Problem::new(Code::PreconditionFailed, "the key has changed since If-Match or If-Unmodified-Since").into()
        },
    };
    response.acks = read.acks.counted();
    response.revision = read.revision();
    response
}

/// Returns the response to an operation on one key, regardless of the `Accept` header.
pub(super) fn render_result(
    result: Result<Response<'_>, ServiceError>,
    condition: Option<Consistency>,
    service: &KeyValueService,
) -> KeyResponse {
    let mut response = match result {
        Ok(Response::Read(read)) => render(&read, &Accept::default(), service),
        Ok(Response::Written(written)) => KeyResponse::of_write(written),
        Ok(Response::Incremented { sum, written }) => KeyResponse {
            status: StatusCode::OK,
            payload: Payload::Sum(sum.to_string()),
            ..KeyResponse::of_write(written)
        },
        Ok(Response::Executed { .. }) => ServiceError::UnexpectedOutcome { in_doubt: true }.into(),
        Err(error) => error.into(),
    };
    response.condition = condition;
    response
}

/// Returns the value that an unconditional read sends as the whole body, if there is one.
pub(super) fn raw_value<'a>(read: &'a ReadResponse<'_>, accept: &Accept) -> Option<&'a Sibling> {
    let has_winner = read.selected().len() == 1 || read.view.newest_wins;
    if has_winner && accept.format() == Format::Raw { read.selected().first() } else { None }
}

fn representation(read: &ReadResponse<'_>, accept: &Accept, service: &KeyValueService) -> KeyResponse {
    let mut response = match (read.selected(), accept.format(), &read.selection) {
        ([], ..) if !is_not_found(read, accept) => envelope(read, service),
        ([], _, Selection::Sibling(_)) => return not_found(read, "the key has no sibling with this id"),
        ([], ..) => return not_found(read, "the key has no value"),
        (_, Format::Envelope, _) => envelope(read, service),
        (_, Format::Multipart, _) => multipart(read),
        ([only], Format::Raw, _) => single_value(read, only, accept),
        ([newest, ..], Format::Raw, _) if read.view.newest_wins => {
            KeyResponse { sibling_count: Some(read.view.values.len()), ..single_value(read, newest, accept) }
        }
        (_, Format::Raw, _) => conflict(read, service),
    };
    if read.selection == Selection::Newest {
        response.sibling_count = Some(read.view.values.len());
    }
    response
}

/// The envelope of all values also describes a key that has none.
fn is_not_found(read: &ReadResponse<'_>, accept: &Accept) -> bool {
    read.selected().is_empty() && (accept.format() != Format::Envelope || read.selection != Selection::All)
}

fn not_found(read: &ReadResponse<'_>, detail: &str) -> KeyResponse {
    KeyResponse { token: Some(ResponseToken::Context(read.context([]))), ..Problem::new(Code::NotFound, detail).into() }
}

fn single_value(read: &ReadResponse<'_>, sibling: &Sibling, accept: &Accept) -> KeyResponse {
    let content_type = content_type_of(&sibling.content);
    if !accept.allows(content_type) {
        let detail = format!("the value has the content type {content_type}, which the Accept header excludes");
        return Problem::new(Code::NotAcceptable, detail).allowed([content_type, SIBLINGS_JSON, MULTIPART]).into();
    }
    KeyResponse {
        expires_at: sibling.content.expires_at.map(Timestamp),
        ..with_values(read, read.context_of_value(sibling), Payload::Value(sibling.content.clone()))
    }
}

fn conflict(read: &ReadResponse<'_>, service: &KeyValueService) -> KeyResponse {
    let siblings = siblings_json(read, MAX_CONFLICT_BYTES, ValueEncoding::Base64, service);
    let mut detail = format!(
        "the key has {} concurrent values; resolve the conflict by writing with the returned context",
        siblings.siblings.len()
    );
    if siblings.truncated.is_some() {
        detail.push_str(". The context covers only the included values: read the others with ?sibling=<id>");
    }
    let context = siblings.context.clone();
    let problem = Problem::new(Code::Siblings, detail).siblings(siblings);
    KeyResponse { status: problem.status(), ..with_values(read, context, Payload::Problem(problem)) }
}

fn envelope(read: &ReadResponse<'_>, service: &KeyValueService) -> KeyResponse {
    let siblings = siblings_json(read, MAX_ENVELOPE_BYTES, ValueEncoding::TextOrBase64, service);
    let payload = Payload::Encoded { content_type: SIBLINGS_JSON.into(), body: to_json(&siblings) };
    with_values(read, siblings.context, payload)
}

fn multipart(read: &ReadResponse<'_>) -> KeyResponse {
    let included = within_limit(read.selected(), MAX_ENVELOPE_BYTES);
    let (content_type, body) = multipart::encode(&included, read.view.live_hash);
    KeyResponse {
        sibling_count: Some(read.selected().len()),
        ..with_values(read, read.context(included), Payload::Encoded { content_type, body })
    }
}

fn with_values(read: &ReadResponse<'_>, context: String, payload: Payload) -> KeyResponse {
    let modified = read.selected().first().map(|newest| Timestamp(newest.content.written_at.wall()));
    let token = Some(ResponseToken::Context(context));
    KeyResponse { status: StatusCode::OK, payload, token, modified, ..KeyResponse::default() }
}

fn siblings_json(
    read: &ReadResponse<'_>,
    max_bytes: usize,
    encoding: ValueEncoding,
    service: &KeyValueService,
) -> Siblings {
    let included = within_limit(read.selected(), max_bytes);
    let context = read.context(included.iter().copied());
    siblings_of(&read.key, context, read.selected(), &included, encoding, &service.core().status().actors)
}

/// Takes siblings in order, skipping each one whose value is chunked or would bring the total above `max_bytes`.
fn within_limit(siblings: &[Sibling], max_bytes: usize) -> Vec<&Sibling> {
    let mut remaining = max_bytes;
    let fits =
        |sibling: &&Sibling| remaining.checked_sub(sibling.content.value.len()).map(|rest| remaining = rest).is_some();
    siblings.iter().filter(|sibling| !sibling.content.is_chunked()).filter(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::super::multipart::tests::sibling;
    use super::*;
    use dunlin_model::base::Key;
    use dunlin_model::causal::Actor;
    use serde_json::{Value, json};
    use std::collections::BTreeMap;

    #[test]
    fn non_utf8_bytes_are_base64() {
        let all = [sibling(2, b"\xff\x00"), sibling(1, b"text")];
        let nodes = BTreeMap::from([(Actor(1), "n1".to_owned())]);
        let (key, included) = (Key::new(vec![0xff]).unwrap(), within_limit(&all, 100));
        let body = json!(siblings_of(&key, "t".into(), &all, &included, ValueEncoding::TextOrBase64, &nodes));
        assert_eq!((&body["key_b64"], &body["context"]), (&json!("/w=="), &json!("t")));
        assert_eq!(body["siblings"][0]["value_b64"], json!("/wA="));
        assert_eq!(body["siblings"][1]["value"], json!("text"));
        assert_eq!(body["siblings"][1]["id"], json!("0000000000000001-1"));
        assert_eq!(body["siblings"][1]["node"], json!("n1"));
        assert_eq!(body["siblings"][1]["expires_at"], json!("1970-01-01T00:00:01.000Z"));
        assert_eq!(body["siblings"][1]["metadata"], json!({"color": "red"}));
        assert_eq!(body.get("truncated"), None);
    }

    #[test]
    fn values_over_the_limit_are_omitted_and_marked_truncated() {
        let all = [sibling(3, b"123"), sibling(2, b"123456"), sibling(1, b"12")];
        let included = within_limit(&all, 5);
        assert_eq!(included.iter().map(|sibling| sibling.dot.counter).collect::<Vec<_>>(), [3, 1]);
        let key = Key::new("k").unwrap();
        let body = json!(siblings_of(&key, "t".into(), &all, &included, ValueEncoding::Base64, &BTreeMap::new()));
        assert_eq!((&body["truncated"], &body["siblings"][1]["truncated"]), (&json!(true), &json!(true)));
        assert_eq!((&body["siblings"][1]["value_b64"], &body["siblings"][1]["size"]), (&Value::Null, &json!(6)));
    }
}
