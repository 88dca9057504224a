//! Corrupts the sealed segments of a running node by flipping bits or truncating files.

use dunlin_model::base::Random;
use std::fs::{File, read_dir};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// One in this many sealed segments is corrupted, and always the first.
const CORRUPT_ONE_IN: u64 = 3;

const FLIPS_PER_SEGMENT: u64 = 40;

/// A way to corrupt a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// Flip bits at random offsets.
    BitFlips,
    /// Truncate the file at a random offset.
    Truncation,
}

/// The number of segments corrupted and of bytes changed or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Corrupted {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
}

/// Corrupts some of the sealed segments in the data directory `data`.
pub(crate) fn corrupt_segments(data: &Path, corruption: Corruption, random: &mut Random) -> io::Result<Corrupted> {
    let mut sealed: Vec<PathBuf> = Vec::new();
    for entry in read_dir(data)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix("keys-").and_then(|rest| rest.strip_suffix(".idx"));
        sealed.extend(number.map(|number| data.join(format!("segment-{number}.log"))));
    }
    sealed.sort();
    let mut rot = Corrupted { segments: 0, bytes: 0 };
    for path in sealed {
        if random.below(CORRUPT_ONE_IN) > 0 && rot.segments > 0 {
            continue;
        }
        // Compaction may have just deleted the file.
        if let Ok(file) = File::options().read(true).write(true).open(path) {
            rot.bytes += match corruption {
                Corruption::BitFlips => flip_bits(&file, random)?,
                Corruption::Truncation => truncate(&file, random)?,
            };
            rot.segments += 1;
        }
    }
    Ok(rot)
}

fn flip_bits(file: &File, random: &mut Random) -> io::Result<u64> {
    let length = file.metadata()?.len();
    for _ in 0..FLIPS_PER_SEGMENT {
        let at = random.below(length.max(1));
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at)?;
    }
    Ok(FLIPS_PER_SEGMENT)
}

fn truncate(file: &File, random: &mut Random) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let left = random.below(length.max(1));
    file.set_len(left)?;
    Ok(length - left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sealed_segments_are_corrupted() {
        let directory = std::env::temp_dir().join(format!("dunlin-rot-{}", std::process::id()));
        std::fs::create_dir(&directory).unwrap();
        for name in ["segment-00000001.log", "keys-00000001.idx", "segment-00000002.log", "manifest"] {
            std::fs::write(directory.join(name), [7; 5000]).unwrap();
        }
        let flipped = corrupt_segments(&directory, Corruption::BitFlips, &mut Random::from_seed(1)).unwrap();
        assert_eq!(flipped, Corrupted { segments: 1, bytes: FLIPS_PER_SEGMENT });
        let truncated = corrupt_segments(&directory, Corruption::Truncation, &mut Random::from_seed(1)).unwrap();
        let left = std::fs::metadata(directory.join("segment-00000001.log")).unwrap().len();
        assert_eq!((truncated.segments, truncated.bytes), (1, 5000 - left));
        let intact = |name: &str| std::fs::read(directory.join(name)).unwrap() == [7; 5000];
        assert!(!intact("segment-00000001.log"));
        assert!(["keys-00000001.idx", "segment-00000002.log", "manifest"].into_iter().all(intact));
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
