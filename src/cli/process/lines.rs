//! Reads the lines of a script or a password from a file or pipe.

use dunlin_host::text::decoded;
use std::io::{self, BufReader, Bytes, Read};

/// Maximum size of a line.
const MAX_LINE_BYTES: usize = 16 << 20;

/// A reader of lines that end with LF, CRLF or CR. It waits for no input beyond the end of a line.
pub(crate) struct Lines {
    bytes: Bytes<BufReader<Box<dyn Read + Send>>>,
    follows_cr: bool,
    lines_read: usize,
}

impl Lines {
    pub(crate) fn new(input: impl Read + Send + 'static) -> Lines {
        let input: Box<dyn Read + Send> = Box::new(decoded(input, None));
        Lines { bytes: BufReader::new(input).bytes(), follows_cr: false, lines_read: 0 }
    }

    /// Returns the next line, or `None` at the end of the input.
    pub(crate) fn read(&mut self) -> io::Result<Option<String>> {
        self.lines_read += 1;
        let number = self.lines_read;
        let mut line = Vec::new();
        loop {
            let byte = self.bytes.next().transpose()?;
            let follows_cr = std::mem::replace(&mut self.follows_cr, byte == Some(b'\r'));
            match byte {
                None if line.is_empty() => return Ok(None),
                Some(b'\n') if follows_cr => {}
                None | Some(b'\n' | b'\r') => break,
                Some(_) if line.len() == MAX_LINE_BYTES => {
                    return Err(io::Error::other(format!("line {number} exceeds the limit of {MAX_LINE_BYTES} bytes")));
                }
                Some(byte) => line.push(byte),
            }
        }
        let not_utf8 = |_| io::Error::other(format!("line {number} is not UTF-8; save the file as UTF-8"));
        String::from_utf8(line).map(Some).map_err(not_utf8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_any_ending_and_a_limit() {
        let mut lines = Lines::new(b"\xef\xbb\xbf# a\rb\r\n\nc\n\xe9\n".chain(io::repeat(b'x')));
        for expected in ["# a", "b", "", "c"] {
            assert_eq!(lines.read().unwrap().unwrap(), expected);
        }
        assert!(lines.read().unwrap_err().to_string().starts_with("line 5 is not UTF-8"));
        assert!(lines.read().unwrap_err().to_string().starts_with("line 6 exceeds"));
    }
}
