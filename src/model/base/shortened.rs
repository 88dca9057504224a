//! The form in which logs and error messages name a key. A key can be a secret, such as a session id.

use super::prefix::KeyPrefix;

/// A part of a key with this many characters can be a secret.
const MIN_SECRET_CHARACTERS: usize = 12;

/// A quarter of such a part is shown, and at most this many characters. They suffice as a prefix to find the key.
const MAX_SHOWN_CHARACTERS: usize = 8;

const SEPARATORS: [char; 3] = ['/', ':', '.'];

/// Returns enough of a key to find it, but not to use it. The result is percent-encoded.
pub fn shortened_key(key: &[u8]) -> String {
    let mut shown = String::new();
    let mut part = String::new();
    for piece in KeyPrefix::new(key).to_string().split_inclusive(SEPARATORS) {
        part.push_str(piece);
        // In base64, a slash is a digit of the secret.
        if !(part.ends_with('/') && looks_like_base64(&part)) {
            shown.push_str(&shortened_part(&part));
            part.clear();
        }
    }
    shown.push_str(&shortened_part(&part));
    shown
}

/// Returns whether `part` mixes cases, other than by starting with a capital.
fn looks_like_base64(part: &str) -> bool {
    part.bytes().any(|byte| byte.is_ascii_lowercase()) && part.bytes().skip(1).any(|byte| byte.is_ascii_uppercase())
}

fn shortened_part(part: &str) -> String {
    let name = part.trim_end_matches(SEPARATORS);
    if name.len() < MIN_SECRET_CHARACTERS {
        return part.to_owned();
    }
    let start: String = name.chars().take(MAX_SHOWN_CHARACTERS.min(name.len() / 4)).collect();
    format!("{start}*{}", part.strip_prefix(name).unwrap_or_default())
}
