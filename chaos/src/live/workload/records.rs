//! The records that a load writes, read from a file or generated from the seed.

use bytes::Bytes;
use dunlin_model::base::Random;
use dunlin_model::base::limits::{MAX_INLINE_VALUE_BYTES, MAX_KEY_BYTES};
use std::collections::BTreeSet;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// Minimum and maximum length of a generated value, without its hash.
const GENERATED_BYTES: (u64, u64) = (32, 2048);

/// Length of the hexadecimal hash at the start of a generated value.
const HASH_DIGITS: usize = 16;

/// The content type that a node stores for a value sent without one.
const CONTENT_TYPE: &str = "application/octet-stream";

/// Sample size for the mean record length: accurate to about 1 %, and too small to stall the clients on this thread.
const SAMPLE_RECORDS: usize = 10_000;

/// A key and its value. Each record of a run has a distinct key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

/// All records of a run, indexed by number.
#[derive(Debug)]
pub(crate) enum Records {
    /// Records read from a file.
    Listed { records: Vec<Record>, skipped: Skipped },
    /// Records generated on demand. The same seed gives the same records.
    Generated { prefix: String, seed: u64, count: usize },
}

/// Counts of the records in an input file that are not loaded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Skipped {
    /// Records whose key occurred earlier in the file.
    pub(crate) repeated: usize,
    /// Records without a key, or whose key or value exceeds Dunlin's limits.
    pub(crate) unusable: usize,
}

impl Records {
    /// Reads a file of Debian control stanzas (`apt-cache dumpavail`) or of `key TAB value` lines.
    pub(crate) fn read(path: &Path) -> Result<Records, String> {
        let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let records = Records::parse(&Bytes::from(bytes));
        if records.count() == 0 {
            return Err(format!("{}: found neither Debian control stanzas nor `key TAB value` lines", path.display()));
        }
        Ok(records)
    }

    fn parse(text: &Bytes) -> Records {
        let mut records = Vec::new();
        let mut skipped = Skipped::default();
        let mut keys = BTreeSet::new();
        let stanzas = stanzas(text);
        let is_control = stanzas.first().is_some_and(|stanza| stanza_key(stanza).is_some());
        let found = if is_control { stanzas.iter().map(stanza_record).collect() } else { tabbed_records(text) };
        for record in found {
            let usable = |record: &Record| {
                (1..=MAX_KEY_BYTES).contains(&record.key.len()) && record.value.len() <= MAX_INLINE_VALUE_BYTES
            };
            match record.filter(usable) {
                None => skipped.unusable += 1,
                Some(record) if keys.insert(record.key.clone()) => records.push(record),
                Some(_) => skipped.repeated += 1,
            }
        }
        Records::Listed { records, skipped }
    }

    /// Returns the number of records.
    pub(crate) fn count(&self) -> usize {
        match self {
            Records::Listed { records, .. } => records.len(),
            Records::Generated { count, .. } => *count,
        }
    }

    /// Returns a record, or `None` if `number` is not below [`Records::count`].
    pub(crate) fn get(&self, number: usize) -> Option<Record> {
        match self {
            Records::Listed { records, .. } => records.get(number).cloned(),
            Records::Generated { prefix, seed, count } => (number < *count).then(|| generated(prefix, *seed, number)),
        }
    }

    /// Returns the mean record length as transfer statistics count it: key, value and content type.
    pub(crate) fn mean_bytes(&self) -> f64 {
        let bytes = |record: Record| record.key.len() + record.value.len() + CONTENT_TYPE.len();
        let sample = (0..self.count()).step_by(self.count().div_ceil(SAMPLE_RECORDS).max(1));
        let lengths: Vec<usize> = sample.filter_map(|number| self.get(number)).map(bytes).collect();
        lengths.iter().sum::<usize>() as f64 / lengths.len().max(1) as f64
    }

    /// Returns the counts of skipped input records.
    pub(crate) fn skipped(&self) -> Skipped {
        match self {
            Records::Listed { skipped, .. } => *skipped,
            Records::Generated { .. } => Skipped::default(),
        }
    }
}

fn generated(prefix: &str, seed: u64, number: usize) -> Record {
    let mut random = Random::from_seed(seed ^ xxh3_64(&(number as u64).to_le_bytes()));
    let length = random.between(GENERATED_BYTES.0, GENERATED_BYTES.1);
    let body: Vec<u8> = (0..length).map(|_| random.below(256) as u8).collect();
    Record { key: Bytes::from(format!("{prefix}record/{number}")), value: with_hash(&body) }
}

/// Returns `body` prefixed with its hash.
pub(crate) fn with_hash(body: &[u8]) -> Bytes {
    [format!("{:016x}", xxh3_64(body)).as_bytes(), body].concat().into()
}

/// Returns a value without its hash prefix.
pub(crate) fn strip_hash(value: &[u8]) -> &[u8] {
    value.get(HASH_DIGITS..).unwrap_or_default()
}

/// Returns whether the value matches its hash prefix. This distinguishes another record's value from a corrupt one.
pub(crate) fn has_valid_hash(value: &[u8]) -> bool {
    value.split_at_checked(HASH_DIGITS).is_some_and(|(hash, body)| format!("{:016x}", xxh3_64(body)).as_bytes() == hash)
}

/// Splits text at blank lines. Each stanza keeps its final newline.
fn stanzas(text: &Bytes) -> Vec<Bytes> {
    let mut stanzas = Vec::new();
    let mut begun = None;
    let mut at = 0;
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let blank = line.iter().all(u8::is_ascii_whitespace);
        match (begun, blank) {
            (Some(from), true) => {
                stanzas.push(text.slice(from..at));
                begun = None;
            }
            (None, false) => begun = Some(at),
            _ => {}
        }
        at += line.len();
    }
    stanzas.extend(begun.map(|from| text.slice(from..)));
    stanzas
}

fn stanza_record(stanza: &Bytes) -> Option<Record> {
    Some(Record { key: stanza_key(stanza)?.into(), value: stanza.clone() })
}

/// Returns the key of a stanza: `<package>/<version>`.
fn stanza_key(stanza: &Bytes) -> Option<Vec<u8>> {
    let field = |name: &[u8]| {
        let mut lines = stanza.split(|byte| *byte == b'\n');
        lines.find_map(|line| Some(line.strip_prefix(name)?.trim_ascii())).filter(|value| !value.is_empty())
    };
    Some([field(b"Package:")?, b"/", field(b"Version:")?].concat())
}

fn tabbed_records(text: &Bytes) -> Vec<Option<Record>> {
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| tabbed_record(text, line)).collect()
}

fn tabbed_record(text: &Bytes, line: &[u8]) -> Option<Record> {
    let tab = line.iter().position(|byte| *byte == b'\t')?;
    let (key, value) = line.split_at(tab);
    Some(Record { key: text.slice_ref(key), value: text.slice_ref(value.get(1..)?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &'static str) -> (Vec<(String, String)>, Skipped) {
        let records = Records::parse(&Bytes::from_static(text.as_bytes()));
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let all = (0..records.count()).filter_map(|number| records.get(number));
        (all.map(|record| (text(&record.key), text(&record.value))).collect(), records.skipped())
    }

    #[test]
    fn stanza_is_keyed_by_package_and_version() {
        let (records, skipped) =
            parse("\nPackage: a\nVersion: 1:2-3\nTag: x,\n y\n\n \nPackage: b\nDepends: a\nVersion: 4");
        let expected =
            [("a/1:2-3", "Package: a\nVersion: 1:2-3\nTag: x,\n y\n"), ("b/4", "Package: b\nDepends: a\nVersion: 4")];
        assert_eq!(records, expected.map(|(key, value)| (key.into(), value.into())));
        assert_eq!(skipped, Skipped::default());
    }

    #[test]
    fn skipped_records_are_counted() {
        let (records, skipped) = parse("Package: a\nVersion: 1\n\nPackage: a\nVersion: 1\nMore: x\n\nPackage: c\n");
        assert_eq!(records.len(), 1);
        assert_eq!(skipped, Skipped { repeated: 1, unusable: 1 });
    }

    #[test]
    fn tab_separated_file_has_one_record_per_line() {
        let (records, skipped) = parse("a\tone\n\nb\ttwo\twords\nnothing\na\tone\n");
        assert_eq!(records, [("a", "one"), ("b", "two\twords")].map(|(key, value)| (key.into(), value.into())));
        assert_eq!(skipped, Skipped { repeated: 1, unusable: 1 });
    }

    #[test]
    fn generated_records_are_deterministic_and_hashed() {
        let records = Records::Generated { prefix: "chaos/".into(), seed: 7, count: 50 };
        for number in 0..50 {
            let record = records.get(number).unwrap();
            assert_eq!(records.get(number), Some(record.clone()));
            assert!(has_valid_hash(&record.value));
            assert!(!has_valid_hash(&record.value[..record.value.len() - 1]));
            assert_ne!(records.get(number + 1).map(|other| other.value), Some(record.value));
        }
        assert_eq!(records.get(50), None);
    }
}
