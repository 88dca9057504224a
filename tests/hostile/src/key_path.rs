//! Keys in the paths of the HTTP API.

use super::Target;
use super::conversation::converse;
use dunlin::base::Key;
use dunlin::base::limits::MAX_KEY_BYTES;
use dunlin::client::key_path;
use percent_encoding::percent_decode;

/// Any bytes are a key, and come through as they are; a path is decoded once and never normalised, or refused.
pub const KEY_PATH: Target = Target { name: "key_path", check: judge, seeds };

fn judge(bytes: &[u8]) {
    let asked = asked(key_path(bytes).as_bytes());
    assert_eq!(asked, Key::new(bytes).ok(), "escaped");
    judge_raw(bytes);
}

/// The bytes as they would stand in a path.
fn judge_raw(path: &[u8]) {
    // These end a key, a path or a request, and belong to none (docs/http-api.md).
    if path.iter().any(|byte| b"?#".contains(byte) || byte.is_ascii_whitespace() || byte.is_ascii_control()) {
        return;
    }
    let asked = asked(&[b"/kv/", path].concat());
    let key = is_escaped(path).then(|| percent_decode(path).collect::<Vec<u8>>()).and_then(|key| Key::new(key).ok());
    // What RFC 3986 leaves out of a path may be refused.
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(byte);
    assert!(asked == key || (asked.is_none() && !path.iter().all(plain)), "{asked:?} instead of {key:?}");
}

/// Has every percent sign two digits behind it?
fn is_escaped(path: &[u8]) -> bool {
    let mut behind = path.split(|byte| *byte == b'%').skip(1);
    behind.all(|rest| rest.len() >= 2 && rest[..2].iter().all(u8::is_ascii_hexdigit))
}

/// The key that a node takes a GET of this path for; none if it refuses.
fn asked(path: &[u8]) -> Option<Key> {
    let answered = converse(&[b"GET ", path, b" HTTP/1.1\r\nhost: a\r\n\r\n"].concat());
    assert!(answered.keys.len() <= 1, "{:?}", answered.keys);
    answered.keys.into_iter().next()
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let paths = [
        ("plain", &b"users/42"[..]),
        ("dots", b"a/../b//c/./%2e%2E%2F"),
        ("escapes", b"%00%ff+%25%4a"),
        ("broken", b"a%4"),
        ("bytes", b"\x00\xff\xc3\xa4 ?#"),
    ];
    let long = ("long".to_owned(), vec![b'a'; MAX_KEY_BYTES + 1]);
    paths.into_iter().map(|(name, path)| (name.to_owned(), path.into())).chain([long]).collect()
}
