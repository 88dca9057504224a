//! Fuzz target: keys in request paths.

use super::Target;
use crate::support::conversation::converse;
use dunlin_client::key_path;
use dunlin_model::base::Key;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use percent_encoding::percent_decode;

/// Any escaped key reaches the core unchanged. A raw path is either decoded exactly once, without normalization, or
/// rejected.
pub const KEY_PATH: Target = Target { name: "key_path", check, seeds };

fn check(bytes: &[u8]) {
    let requested = requested(key_path(bytes).as_bytes());
    assert_eq!(requested, Key::new(bytes).ok(), "escaped");
    check_raw(bytes);
}

/// Sends the bytes unescaped.
fn check_raw(path: &[u8]) {
    // These bytes would end the path or the request line.
    if path.iter().any(|byte| b"?#".contains(byte) || byte.is_ascii_whitespace() || byte.is_ascii_control()) {
        return;
    }
    let requested = requested(&[b"/kv/", path].concat());
    let key =
        has_valid_escapes(path).then(|| percent_decode(path).collect::<Vec<u8>>()).and_then(|key| Key::new(key).ok());
    // The server may reject characters that RFC 3986 does not allow in a path.
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(byte);
    assert!(
        requested == key || (requested.is_none() && !path.iter().all(plain)),
        "decoded {requested:?}, expected {key:?}"
    );
}

/// Returns whether every `%` is followed by two hexadecimal digits.
fn has_valid_escapes(path: &[u8]) -> bool {
    let mut escapes = path.split(|byte| *byte == b'%').skip(1);
    escapes.all(|rest| rest.len() >= 2 && rest[..2].iter().all(u8::is_ascii_hexdigit))
}

/// Returns the key that a GET of `path` reads, or `None` if the request is rejected.
fn requested(path: &[u8]) -> Option<Key> {
    let responded = converse(&[b"GET ", path, b" HTTP/1.1\r\nhost: a\r\n\r\n"].concat());
    assert!(responded.commands.len() <= 1, "{:?}", responded.commands);
    responded.commands.into_iter().next().map(|command| command.key)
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
