//! The file format of a cluster backup: a byte stream in compressed, checksummed and optionally encrypted blocks.
//!
//! ```text
//! file:   header, block, block, ..., last block
//! header: "DUNLINBK" | format (1 byte) | encrypted (1 byte) | salt
//! salt:   cluster id (16 bytes, big-endian; random if it is unknown) | 16 random bytes
//! block:  length (4 bytes, little-endian) | is last (1 byte) | payload | checksum (32 bytes)
//! ```
//!
//! A payload is zstd data, encrypted with AES-256-GCM-SIV if the header says so. The checksum is the BLAKE3 hash of the
//! header, the block's index and the block. Blocks therefore cannot be reordered or mixed between files, and the flag
//! on the last one reveals truncation (the STREAM construction, Hoang et al., 2015).
//!
//! That is format 1. Format 2 is unencrypted, and encodes equal data as equal bytes, which backup tools can deduplicate:
//!
//! - The contents of a line decide whether its block ends, so an insertion does not move later boundaries.
//! - A checksum covers only its block. That of the last block also covers the header and all earlier checksums, so
//!   reordered, missing or foreign blocks are detected at the end of the file.
//! - The checksum decides whether [`PADDING`] follows the block.

use crate::data::input::open::BACKUP_MAGIC;
use dunlin_model::base::ClusterId;
use dunlin_store::{ArchiveCipher, SecretKey};
use std::io::{self, BufRead, Cursor, ErrorKind, Read, Write};

/// Average number of stream bytes between block boundaries, and of file bytes between paddings, in format 2.
const BOUNDARY_INTERVAL_BYTES: usize = 256 << 10;

/// The Rabin fingerprint of 64 zeros is zero for any polynomial, so restic can end a chunk here. Its chunks then stay
/// near their minimum of 512 KiB, which more than halves what a change adds to a repository.
const PADDING: [u8; 64] = [0; 64];

/// Maximum number of stream bytes in a block.
const BLOCK_BYTES: usize = 1 << 20;

/// Maximum size of a payload. Compression and encryption add far less than this to incompressible data.
const MAX_PAYLOAD_BYTES: usize = 2 * BLOCK_BYTES;

/// The fastest regular zstd level, so that compression does not slow the backup down.
const COMPRESSION_LEVEL: i32 = 1;

/// Why a file cannot be read. It is returned inside an [`io::Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum ArchiveError {
    #[error("the file is not a Dunlin backup; for the output of `dunlin export`, use `dunlin import`")]
    NotBackup,
    #[error("the backup has format {0}, but this version reads formats 1 and 2")]
    Format(u8),
    #[error("the backup is truncated")]
    Truncated,
    #[error("the backup is corrupt: the checksum of block {0} does not match")]
    Corrupt(u64),
    #[error("the backup is corrupt: it has data after its last block")]
    TrailingData,
    #[error("the backup is encrypted; pass its key with --encryption-key-file")]
    KeyNeeded,
    #[error("the encryption key cannot decrypt this backup")]
    WrongKey,
}

impl From<ArchiveError> for io::Error {
    fn from(error: ArchiveError) -> io::Error {
        io::Error::new(ErrorKind::InvalidData, error)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Salted = 1,
    Deduplicable = 2,
}

struct Header {
    format: Format,
    encrypted: u8,
    salt: [u8; 32],
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        [&BACKUP_MAGIC[..], &[self.format as u8, self.encrypted], &self.salt].concat()
    }

    /// Returns the checksum of the next block, and adds it to `chain`, the hash of the earlier checksums.
    fn checksum(&self, chain: &mut [u8; 32], index: u64, is_last: u8, payload: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        if self.format == Format::Salted {
            hasher.update(&self.encode()).update(&index.to_le_bytes());
        } else if is_last != 0 {
            hasher.update(&self.encode()).update(chain.as_slice());
        }
        let checksum: [u8; 32] = hasher.update(&[is_last]).update(payload).finalize().into();
        *chain = blake3::keyed_hash(chain, &checksum).into();
        checksum
    }

    fn has_padding(&self, checksum: [u8; 32], payload: &[u8]) -> bool {
        self.format == Format::Deduplicable && is_boundary(checksum, payload.len())
    }
}

/// Returns whether a boundary follows data with this hash. The probability is proportional to its `length`.
fn is_boundary([a, b, c, d, ..]: [u8; 32], length: usize) -> bool {
    (u32::from_le_bytes([a, b, c, d]) as usize) % BOUNDARY_INTERVAL_BYTES < length
}

/// Writes a backup file. The file is incomplete until [`ArchiveWriter::finish`] returns.
pub(crate) struct ArchiveWriter<W> {
    output: W,
    header: Header,
    cipher: Option<ArchiveCipher>,
    index: u64,
    chain: [u8; 32],
    buffer: Vec<u8>,
}

impl<W: Write> ArchiveWriter<W> {
    /// Writes the header. With a `key`, the contents are encrypted.
    pub(crate) fn new(output: W, key: Option<&SecretKey>, cluster: Option<ClusterId>) -> io::Result<Self> {
        Self::with_format(output, Format::Salted, key, cluster)
    }

    /// Like [`Self::new`], but writes format 2, which has no encryption and can be deduplicated.
    pub(crate) fn deduplicable(output: W, cluster: Option<ClusterId>) -> io::Result<Self> {
        Self::with_format(output, Format::Deduplicable, None, cluster)
    }

    fn with_format(
        mut output: W,
        format: Format,
        key: Option<&SecretKey>,
        cluster: Option<ClusterId>,
    ) -> io::Result<Self> {
        let mut salt: [u8; 32] = rand::random();
        if let Some(ClusterId(id)) = cluster {
            salt[..16].copy_from_slice(&id.to_be_bytes());
        }
        let header = Header { format, encrypted: key.is_some().into(), salt };
        output.write_all(&header.encode())?;
        let cipher = key.map(|key| ArchiveCipher::new(key, &header.salt));
        Ok(ArchiveWriter { output, header, cipher, index: 0, chain: [0; 32], buffer: Vec::new() })
    }

    /// Appends `line` and a line feed to the stream.
    pub(crate) fn write_line(&mut self, line: &str) -> io::Result<()> {
        for mut bytes in [line.as_bytes(), b"\n"] {
            while let Some((fitting, rest)) = bytes.split_at_checked(BLOCK_BYTES - self.buffer.len()) {
                self.buffer.extend(fitting);
                self.write_block(0)?;
                bytes = rest;
            }
            self.buffer.extend(bytes);
        }
        if self.header.format == Format::Deduplicable && is_boundary(blake3::hash(line.as_bytes()).into(), line.len()) {
            self.write_block(0)?;
        }
        Ok(())
    }

    /// Writes the last block and returns the output.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_block(1)?;
        Ok(self.output)
    }

    fn write_block(&mut self, is_last: u8) -> io::Result<()> {
        let mut payload = zstd::bulk::compress(&self.buffer, COMPRESSION_LEVEL)?;
        if let Some(cipher) = &self.cipher {
            cipher.encrypt(self.index, &[is_last], &mut payload);
        }
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?.to_le_bytes();
        let checksum = self.header.checksum(&mut self.chain, self.index, is_last, &payload);
        self.output.write_all(&[&length[..], &[is_last], &payload, &checksum].concat())?;
        if self.header.has_padding(checksum, &payload) {
            self.output.write_all(&PADDING)?;
        }
        self.index += 1;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads the stream of a backup file. It returns only verified bytes, and ends without an error only if the whole file
/// is intact.
pub(crate) struct ArchiveReader<R> {
    input: R,
    header: Header,
    /// One cipher for each key that may have encrypted the file.
    ciphers: Vec<ArchiveCipher>,
    /// The index of the next block, or `None` after the last one.
    next: Option<u64>,
    chain: [u8; 32],
    block: Cursor<Vec<u8>>,
}

impl<R: Read> ArchiveReader<R> {
    /// Reads the header. If the file is encrypted, one of `keys` must be its key.
    pub(crate) fn new(mut input: R, keys: &[SecretKey]) -> io::Result<Self> {
        if read_array(&mut input)? != BACKUP_MAGIC {
            return Err(ArchiveError::NotBackup.into());
        }
        let [format, encrypted] = read_array(&mut input)?;
        let format = match format {
            1 => Format::Salted,
            2 => Format::Deduplicable,
            other => return Err(ArchiveError::Format(other).into()),
        };
        let header = Header { format, encrypted, salt: read_array(&mut input)? };
        let ciphers = keys.iter().map(|key| ArchiveCipher::new(key, &header.salt)).collect();
        Ok(ArchiveReader { input, header, ciphers, next: Some(0), chain: [0; 32], block: Cursor::default() })
    }

    /// Returns a string that identifies this backup and its copies.
    pub(crate) fn id(&self) -> String {
        blake3::hash(&self.header.salt).to_hex().chars().take(16).collect()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.header.encrypted != 0
    }

    /// Returns whether the header names this cluster. It needs no key.
    pub(crate) fn is_of(&self, ClusterId(id): ClusterId) -> bool {
        self.header.salt.starts_with(&id.to_be_bytes())
    }

    fn read_block(&mut self, index: u64) -> io::Result<()> {
        let length = u32::from_le_bytes(read_array(&mut self.input)?) as usize;
        if length > MAX_PAYLOAD_BYTES {
            return Err(ArchiveError::Corrupt(index).into());
        }
        let [is_last] = read_array(&mut self.input)?;
        let mut payload = vec![0; length];
        read_exact(&mut self.input, &mut payload)?;
        let checksum = self.header.checksum(&mut self.chain, index, is_last, &payload);
        if read_array(&mut self.input)? != checksum {
            return Err(ArchiveError::Corrupt(index).into());
        }
        if self.header.has_padding(checksum, &payload) && read_array(&mut self.input)? != PADDING {
            return Err(ArchiveError::Corrupt(index).into());
        }
        if is_last != 0 && self.input.read(&mut [0])? > 0 {
            return Err(ArchiveError::TrailingData.into());
        }
        if self.header.encrypted != 0 {
            let error = if self.ciphers.is_empty() { ArchiveError::KeyNeeded } else { ArchiveError::WrongKey };
            payload =
                self.ciphers.iter().find_map(|cipher| cipher.decrypt(index, &[is_last], &payload)).ok_or(error)?;
        }
        self.block = Cursor::new(zstd::bulk::decompress(&payload, BLOCK_BYTES)?);
        self.next = (is_last == 0).then_some(index + 1);
        Ok(())
    }
}

impl<R: Read> BufRead for ArchiveReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.block.fill_buf()?.is_empty()
            && let Some(index) = self.next
        {
            self.read_block(index)?;
        }
        self.block.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.block.consume(bytes);
    }
}

impl<R: Read> Read for ArchiveReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.block.read(buffer)
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    read_exact(input, &mut bytes)?;
    Ok(bytes)
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> io::Result<()> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => ArchiveError::Truncated.into(),
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(line: &str, key: Option<&SecretKey>) -> Vec<u8> {
        let mut writer = ArchiveWriter::new(Vec::new(), key, None).unwrap();
        writer.write_line(line).unwrap();
        writer.finish().unwrap()
    }

    /// Returns a file of format 2, split after the header and after each line that ends a block.
    fn write_blocks(lines: &[String]) -> Vec<Vec<u8>> {
        let mut writer = ArchiveWriter::deduplicable(Vec::new(), None).unwrap();
        let mut blocks = vec![std::mem::take(&mut writer.output)];
        for line in lines {
            writer.write_line(line).unwrap();
            if !writer.output.is_empty() {
                blocks.push(std::mem::take(&mut writer.output));
            }
        }
        blocks.push(writer.finish().unwrap());
        blocks
    }

    fn sample_lines() -> Vec<String> {
        (0..40_000_u32).map(|number| blake3::hash(&number.to_le_bytes()).to_string()).collect()
    }

    fn read(file: &[u8], keys: &[SecretKey]) -> Result<String, ArchiveError> {
        ArchiveReader::new(file, keys).and_then(io::read_to_string).map_err(|error| error.downcast().unwrap())
    }

    #[test]
    fn stream_round_trips_across_block_boundaries() {
        for length in [0, BLOCK_BYTES - 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 5] {
            let line = "x".repeat(length);
            assert!(read(&write(&line, None), &[]) == Ok(format!("{line}\n")), "{length}");
        }
    }

    #[test]
    fn every_truncation_and_changed_byte_is_detected() {
        let line = "x".repeat(BLOCK_BYTES + 1);
        for file in [write(&line, None), write_blocks(&[line]).concat()] {
            for position in 0..file.len() {
                assert_eq!(read(&file[..position], &[]), Err(ArchiveError::Truncated), "{position}");
                let mut changed = file.clone();
                changed[position] ^= 1;
                assert!(read(&changed, &[]).is_err(), "{position}");
            }
            assert_eq!(read(&[&file[..], &[0]].concat(), &[]), Err(ArchiveError::TrailingData));
        }
    }

    #[test]
    fn insertion_changes_only_nearby_blocks() {
        let mut lines = sample_lines();
        let old = write_blocks(&lines);
        lines.splice(0..0, ["x".repeat(BOUNDARY_INTERVAL_BYTES), "inserted".to_owned()]);
        let new = write_blocks(&lines);
        assert!(read(&new.concat(), &[]) == Ok(lines.join("\n") + "\n"));
        assert!(old.len() > 8 && old.iter().any(|block| block.ends_with(&PADDING)));
        // Only the header, the first block and the last block differ.
        assert_eq!(old.iter().filter(|block| !new.contains(block)).count(), 3);
    }

    #[test]
    fn reordered_missing_repeated_and_foreign_blocks_are_detected() {
        let lines = sample_lines();
        let blocks = write_blocks(&lines);
        let other = write_blocks(&lines[1..]);
        let mut files = vec![blocks.clone(); 6];
        files[0].swap(1, 2);
        files[1].remove(1);
        files[2].insert(1, blocks[1].clone());
        files[3][0] = other[0].clone();
        files[4][1] = other[1].clone();
        *files[5].iter_mut().find(|block| block.ends_with(&PADDING)).unwrap().last_mut().unwrap() = 1;
        for (case, file) in files.iter().enumerate() {
            assert!(matches!(read(&file.concat(), &[]), Err(ArchiveError::Corrupt(_))), "{case}");
        }
    }

    #[test]
    fn encrypted_file_needs_one_of_its_keys() {
        let [other, key] = [1, 2].map(|byte| SecretKey::new([byte; 32]));
        let file = write("plain words", Some(&key));
        assert!(!file.windows(5).any(|window| window == b"plain"));
        assert_eq!(read(&file, &[]), Err(ArchiveError::KeyNeeded));
        assert_eq!(read(&file, std::slice::from_ref(&other)), Err(ArchiveError::WrongKey));
        assert_eq!(read(&file, &[other, key]).as_deref(), Ok("plain words\n"));
    }
}
