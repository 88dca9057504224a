//! The form in which logs and error messages name a key. A key can be a secret, such as a session id.

use super::prefix::KeyPrefix;

/// A part of a key with this many characters can be a secret.
const MIN_SECRET_CHARACTERS: usize = 12;

/// A quarter of such a part is shown, and at most this many characters. They suffice as a prefix to find the key.
const MAX_SHOWN_CHARACTERS: usize = 8;

/// Returns enough of a key to find it, but not to use it. The result is percent-encoded.
pub fn shortened_key(key: &[u8]) -> String {
    let separators = ['/', ':', '.'];
    let mut shown = String::new();
    for part in KeyPrefix::new(key).to_string().split_inclusive(separators) {
        let name = part.trim_end_matches(separators);
        if name.len() < MIN_SECRET_CHARACTERS {
            shown.push_str(part);
        } else {
            shown.extend(name.chars().take(MAX_SHOWN_CHARACTERS.min(name.len() / 4)));
            shown.push('*');
            shown.push_str(part.strip_prefix(name).unwrap_or_default());
        }
    }
    shown
}
