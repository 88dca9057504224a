//! Keeps control characters out of the output, so that stored text cannot control a terminal or forge a line.
//!
//! Standard output and standard error pass through [`Escaped`]. It cannot tell a stored newline from the end of a line, so
//! stored text also passes through [`line()`] or [`field`]. Characters are escaped as in JSON, so JSON keeps its meaning.

use std::io::{self, Write};

/// Replaces the standard macro in this crate, so that no message bypasses [`Escaped`]. Ignores a closed standard error.
macro_rules! eprintln {
    ($($arguments:tt)*) => {{
        let mut stderr = $crate::process::escape::Escaped(std::io::stderr());
        let _ = std::io::Write::write_all(&mut stderr, (format!($($arguments)*) + "\n").as_bytes());
    }};
}

/// A writer that escapes control characters other than newlines and tabs. A character that is split between two writes is
/// escaped like invalid UTF-8.
pub(crate) struct Escaped<W>(pub(crate) W);

impl<W: Write> Write for Escaped<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Most output needs no escapes, and decoding it would dominate the cost of exporting large values.
        if bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n' | b'\t')) {
            return self.0.write_all(bytes).map(|()| bytes.len());
        }
        let text = escape(bytes, |character| is_control(character) && !matches!(character, '\n' | '\t'));
        self.0.write_all(text.as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Escapes all control characters and invalid UTF-8.
pub(crate) fn line(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), is_control)
}

/// Like [`line()`], and also escapes backslashes, so that different inputs give different results.
pub(crate) fn field(bytes: &[u8]) -> String {
    escape(bytes, |character| is_control(character) || character == '\\')
}

/// Returns true for C0, DEL, C1, the line and paragraph separators, and the controls of bidirectional text.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(bytes: &[u8], needs_escape: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if !needs_escape(character) => text.push(character),
                '\n' | '\r' | '\t' | '\\' => text.extend(character.escape_default()),
                _ => text.push_str(&format!("\\u{:04x}", u32::from(character))),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
