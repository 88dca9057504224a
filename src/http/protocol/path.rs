//! Encoding and decoding of keys in request paths.

use super::problem::Problem;
use dunlin_api::Code;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{Key, KeyError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns the path of a key. Its slashes are escaped only if a client or proxy would otherwise remove a segment.
pub(crate) fn key_path(key: &[u8]) -> String {
    let path = format!("/kv/{}", percent_encode(key, ESCAPED));
    if key.split(|byte| *byte == b'/').any(|segment| matches!(segment, b"" | b"." | b"..")) {
        return path;
    }
    path.replace("%2F", "/")
}

/// Percent-decodes `raw` once into a key. Nothing is normalized: `+`, `//` and `..` are ordinary characters.
pub(crate) fn decode_key(raw: &str) -> Result<Key, Problem> {
    if !raw.contains('%') {
        return parse_key(raw);
    }
    let bytes = percent_decoded(raw).ok_or_else(|| {
        Problem::new(Code::KeyEncoding, "a % in the path is not followed by two hexadecimal digits")
            .allowed("%XX for any byte; %25 for a percent sign")
    })?;
    parse_key(bytes)
}

/// Checks the length of a decoded key.
pub(crate) fn parse_key(bytes: impl AsRef<[u8]>) -> Result<Key, Problem> {
    Key::new(bytes).map_err(|error| match error {
        KeyError::Empty => Problem::new(Code::KeyEmpty, error.to_string()).limit(MAX_KEY_BYTES),
        KeyError::TooLong(_) => Problem::new(Code::KeyTooLong, error.to_string()).limit(MAX_KEY_BYTES),
    })
}

/// Decodes percent escapes (RFC 3986, section 2.1). Returns `None` for a malformed escape, which the `percent-encoding`
/// crate would pass through.
pub(crate) fn percent_decoded(raw: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(raw.len());
    let mut rest = raw.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let (digits, after) = after.split_first_chunk::<2>()?;
        bytes.push(hex_digit(digits[0])? << 4 | hex_digit(digits[1])?);
        rest = after;
    }
    Some(bytes)
}

fn hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|value| value as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(raw: &str) -> Result<Vec<u8>, Code> {
        decode_key(raw).map(|key| key.as_bytes().to_vec()).map_err(|problem| problem.code)
    }

    #[test]
    fn key_is_decoded_once_and_not_normalized() {
        assert_eq!(decoded("a+b"), Ok(b"a+b".to_vec()));
        assert_eq!(decoded("a/../b//c/."), Ok(b"a/../b//c/.".to_vec()));
        assert_eq!(decoded("%2e%2E%2F%2541"), Ok(b"../%41".to_vec()));
        assert_eq!(decoded("%00"), Ok(vec![0]));
        let all: String = (0..=255).map(|byte| format!("%{byte:02x}")).collect();
        assert_eq!(decoded(&all), Ok((0..=255).collect()));
    }

    #[test]
    fn malformed_escape_is_rejected() {
        for raw in ["%", "a%", "%4", "%zz", "%+1", "%%41", "%4%31"] {
            assert_eq!(decoded(raw), Err(Code::KeyEncoding), "{raw}");
        }
    }

    #[test]
    fn key_length_counts_decoded_bytes() {
        assert_eq!(decoded(""), Err(Code::KeyEmpty));
        assert_eq!(decoded(&"%41".repeat(MAX_KEY_BYTES)).map(|key| key.len()), Ok(MAX_KEY_BYTES));
        assert_eq!(decoded(&"%41".repeat(MAX_KEY_BYTES + 1)), Err(Code::KeyTooLong));
    }
}
