//! Reads the text that people save: scripts, tables, certificates and configuration files.

pub use encoding_rs::Encoding;
use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Maximum size of a file that is read into memory, in case its path names a large file or a device by mistake.
const MAX_FILE_BYTES: usize = 16 << 20;

/// Converts `input` from `encoding` to UTF-8. A byte-order mark overrides the encoding, and is removed.
///
/// Input that is taken for UTF-8 passes unchanged, so that the caller can report invalid bytes.
pub fn decoded<R: Read>(input: R, encoding: Option<&'static Encoding>) -> impl Read + use<R> {
    let encoding = encoding.filter(|encoding| *encoding != UTF_8);
    DecodeReaderBytesBuilder::new()
        .encoding(encoding)
        .utf8_passthru(encoding.is_none())
        .bom_override(true)
        .strip_bom(true)
        .build(input)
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
    }

    #[test]
    fn endless_input_is_refused() {
        assert_eq!(read_at_most(io::repeat(0), 9).unwrap_err().to_string(), "it exceeds the limit of 9 bytes");
        assert_eq!(read_at_most(io::repeat(0).take(9), 9).unwrap().len(), 9);
    }
}
