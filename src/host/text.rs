//! Reads the text that people save: scripts, tables, certificates and configuration files.

pub use encoding_rs::Encoding;
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

/// Maximum size of a file that is read into memory, in case its path names a large file or a device by mistake.
const MAX_FILE_BYTES: usize = 16 << 20;

/// Maximum number of bytes of UTF-8 that are decoded in one step.
const CHUNK_BYTES: usize = 8 << 10;

/// A byte that UTF-8 never contains.
const INVALID_BYTE: u8 = 0xff;

struct Decoded<R> {
    input: BufReader<R>,
    /// `None` once the input has ended.
    decoder: Option<Decoder>,
    chunk: Vec<u8>,
    unread: VecDeque<u8>,
}

/// Converts `input` from `encoding`, or else from UTF-8, to UTF-8. A byte-order mark overrides the encoding, and is removed.
///
/// Bytes that are invalid in the encoding become invalid UTF-8, so that the caller can report their line.
pub fn decoded<R: Read>(input: R, encoding: Option<&'static Encoding>) -> impl Read + use<R> {
    Decoded {
        input: BufReader::new(input),
        decoder: Some(encoding.unwrap_or(UTF_8).new_decoder()),
        chunk: vec![0; CHUNK_BYTES],
        unread: VecDeque::new(),
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) = decoder.decode_to_utf8_without_replacement(bytes, &mut self.chunk, is_last);
            self.input.consume(read);
            self.unread.extend(self.chunk.split_at(written).0);
            match result {
                DecoderResult::Malformed(..) => self.unread.push_back(INVALID_BYTE),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
        }
        self.unread.read(buffer)
    }
}

/// Reads all of `input`. Fails if it has more than `max_bytes`.
pub fn read_at_most(input: impl Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(max_bytes as u64 + 1).read_to_end(&mut bytes)? > max_bytes {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("it exceeds the limit of {max_bytes} bytes")));
    }
    Ok(bytes)
}

/// Reads a small file as it is.
pub fn read_binary(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, MAX_FILE_BYTES)
}

/// Reads a PEM file, whose comments can have any encoding.
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_decoded(path)?).into_owned())
}

/// Reads a small text file. Fails with the number of the first line that is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read_decoded(path)?).map_err(|error| {
        let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = 1 + valid.filter(|byte| **byte == b'\n').count();
        io::Error::new(ErrorKind::InvalidData, format!("line {line} is not UTF-8; save the file as UTF-8"))
    })
}

fn read_decoded(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(decoded(File::open(path)?, None), MAX_FILE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_decoded_or_its_line_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_text(file.path()).unwrap_or_else(|error| error.to_string())
        };
        for bytes in ["aé".as_bytes(), "\u{feff}aé".as_bytes(), b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"] {
            assert_eq!(read(bytes), "aé");
        }
        assert_eq!(read(b"a\n# caf\xe9\n"), "line 2 is not UTF-8; save the file as UTF-8");
        assert!(read_pem(file.path()).unwrap().starts_with("a\n# caf"));
        for invalid_utf16 in [&b"\xff\xfe\n\0\0\xd8a\0"[..], b"\xff\xfe\n\0a"] {
            assert!(read(invalid_utf16).starts_with("line 2 is not"));
        }
        let long = "é€\u{fffd}".repeat(CHUNK_BYTES);
        assert_eq!(read(long.as_bytes()), long);
    }

    #[test]
    fn endless_input_is_refused() {
        assert_eq!(read_at_most(io::repeat(0), 9).unwrap_err().to_string(), "it exceeds the limit of 9 bytes");
        assert_eq!(read_at_most(io::repeat(0).take(9), 9).unwrap().len(), 9);
    }
}
