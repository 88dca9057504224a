//! The `multipart/mixed` encoding of siblings (RFC 2046).

use dunlin_api::Timestamp;
use dunlin_service::kv::{Sibling, stored_headers, user_metadata};

/// Encodes one part per sibling. Returns the content type, which includes the boundary, and the body.
pub(super) fn encode(siblings: &[&Sibling], boundary_seed: u64) -> (String, Vec<u8>) {
    let boundary = boundary(siblings, boundary_seed);
    let mut body = Vec::new();
    for sibling in siblings {
        body.extend(format!("--{boundary}\r\n{}\r\n", part_headers(sibling)).into_bytes());
        body.extend_from_slice(&sibling.content.value);
        body.extend_from_slice(b"\r\n");
    }
    body.extend(format!("--{boundary}--\r\n").into_bytes());
    (format!("multipart/mixed; boundary={boundary}"), body)
}

fn part_headers(sibling: &Sibling) -> String {
    let content = &sibling.content;
    // Attributes that came from a peer have not been validated here. Removing control characters prevents header injection.
    let clean = |text: &str| text.chars().filter(|c| !c.is_control()).collect::<String>();
    let mut headers = format!(
        "Content-Type: {}\r\nContent-Length: {}\r\nDunlin-Sibling: {}\r\nLast-Modified: {}\r\n",
        clean(&content.content_type),
        content.value.len(),
        sibling.dot,
        Timestamp(content.written_at.wall()).http_date(),
    );
    if let Some(expires_at) = content.expires_at {
        headers.push_str(&format!("Dunlin-Expires-At: {}\r\n", Timestamp(expires_at)));
    }
    for (name, value) in stored_headers(content) {
        headers.push_str(&format!("{name}: {}\r\n", clean(value)));
    }
    for (name, value) in user_metadata(content) {
        headers.push_str(&format!("Dunlin-Meta-{}: {}\r\n", clean(name), clean(value)));
    }
    headers
}

/// Returns a boundary that occurs in none of the values.
fn boundary(siblings: &[&Sibling], seed: u64) -> String {
    let mut number = seed;
    loop {
        let boundary = format!("dunlin-{number:016x}");
        let mut windows = siblings.iter().flat_map(|sibling| sibling.content.value.windows(boundary.len()));
        if !windows.any(|window| window == boundary.as_bytes()) {
            return boundary;
        }
        // A writer can predict the seed. If it could also predict the next candidates, it could force a scan for each.
        number = rand::random();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use dunlin_model::base::{HybridTime, WallTime};
    use dunlin_model::causal::{Actor, Content, Dot, WriteMode};

    pub(crate) fn sibling(counter: u64, value: &[u8]) -> Sibling {
        let dot = Dot { actor: Actor(1), counter };
        let content = Content {
            value: value.to_vec().into(),
            content_type: "text/plain\r\nEvil: 1".into(),
            metadata: vec![("color".into(), "red".into())],
            written_at: HybridTime::from_wall(WallTime(0)),
            expires_at: Some(WallTime(1000)),
            mode: WriteMode::WithContext,
            chunks: None,
        };
        Sibling { dot, content: content.into(), dots: [dot].into() }
    }

    #[test]
    fn boundary_does_not_occur_in_a_value_and_headers_cannot_be_injected() {
        let siblings = [sibling(1, b"--dunlin-0000000000000007--"), sibling(2, b"x")];
        let (content_type, body) = encode(&siblings.iter().collect::<Vec<_>>(), 7);
        let boundary = content_type.strip_prefix("multipart/mixed; boundary=").unwrap();
        assert_ne!(boundary, "dunlin-0000000000000007");
        assert_ne!(encode(&siblings.iter().collect::<Vec<_>>(), 7).0, content_type, "the replacement is predictable");
        let text = String::from_utf8(body).unwrap();
        assert_eq!(text.matches(&format!("--{boundary}")).count(), 3);
        assert!(text.contains("Content-Type: text/plainEvil: 1\r\n") && text.contains("Dunlin-Meta-color: red\r\n"));
    }
}
