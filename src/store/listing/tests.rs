use super::page::Selection;
use super::{KeyLister, KeyPage, KeyQuery, KeySnapshot, ListError, MAX_OPEN_KEY_FILES, PageEnd};
use crate::{
    Body, CodecOptions, CompactionOptions, Durability, FaultyDisk, HintBody, InitialState, MergedFiles, OpenOptions,
    Opened, Progress, Record, RecordLocation, RecordOwner, RecordRef, open,
};
use bytes::Bytes;
use dunlin_model::base::{HybridTime, Key, NodeId, Random};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version, Versions, WriteMode};
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn options(segment_bytes: u32) -> OpenOptions {
    OpenOptions {
        reserve: Default::default(),
        fresh_actor: Actor(7),
        segment_bytes,
        durability: Durability::Fsync,
        boot: 1,
        initial_state: InitialState::Complete,
        codec: CodecOptions::default(),
    }
}

fn dots(counter: u64) -> DotSet {
    Dot { actor: Actor(7), counter }.into()
}

pub(super) fn version(counter: u64, bytes: usize) -> Version {
    let content = Content {
        value: vec![counter as u8; bytes].into(),
        content_type: String::new(),
        metadata: vec![],
        written_at: HybridTime(0),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Version { dot: Dot { actor: Actor(7), counter }, content: content.into() }
}

/// Builds an object record. Its partition is the first byte of the key.
pub(super) fn object(key: &str, counter: u64, versions: Versions) -> Record {
    let partition = PartitionId(u32::from(key.as_bytes()[0]));
    let key = Key::new(key).unwrap();
    let object = Object { versions, residual: DotSet::EMPTY };
    Record { partition, body: Body::Object { key, object, dots: dots(counter) } }
}

fn put(key: &str, counter: u64) -> Record {
    object(key, counter, [version(counter, 40)].into())
}

fn delete(key: &str, counter: u64) -> Record {
    object(key, counter, Versions::new())
}

fn hint(key: &str, counter: u64) -> Record {
    let body = HintBody {
        targets: vec![NodeId(1)],
        key: Key::new(key).unwrap(),
        state: Filled { versions: [version(counter, 40)].into(), context: dots(counter) },
        dots: dots(counter),
    };
    Record { partition: PartitionId(0), body: Body::Hint(body) }
}

fn query(prefix: &str, from: &[u8], limit: usize) -> KeyQuery {
    KeyQuery {
        prefix: Bytes::copy_from_slice(prefix.as_bytes()),
        from: Bytes::copy_from_slice(from),
        limit,
        ..KeyQuery::default()
    }
}

pub(super) fn names(page: &KeyPage) -> Vec<String> {
    page.keys.iter().map(|key| String::from_utf8(key.as_bytes().to_vec()).unwrap()).collect()
}

/// A store with its lister and the location of each live key.
pub(super) struct Fixture {
    pub(super) disk: Arc<FaultyDisk>,
    pub(super) store: Opened<FaultyDisk>,
    lister: KeyLister<FaultyDisk>,
    pub(super) live: BTreeMap<String, RecordLocation>,
    pub(super) counter: u64,
}

impl Fixture {
    pub(super) fn new(segment_bytes: u32) -> Fixture {
        Fixture::with_options(options(segment_bytes))
    }

    pub(super) fn with_options(options: OpenOptions) -> Fixture {
        let disk = Arc::new(FaultyDisk::default());
        let store = open(disk.clone(), options).unwrap();
        Fixture {
            lister: KeyLister::new(disk.clone(), MAX_OPEN_KEY_FILES),
            disk,
            store,
            live: BTreeMap::new(),
            counter: 0,
        }
    }

    fn put(&mut self, key: &str) {
        self.counter += 1;
        let locations = self.store.log.append(&[put(key, self.counter)]).unwrap();
        self.live.insert(key.to_owned(), locations[0].0);
    }

    pub(super) fn delete(&mut self, key: &str) {
        self.counter += 1;
        self.store.log.append(&[delete(key, self.counter)]).unwrap();
        self.live.remove(key);
    }

    pub(super) fn hint(&mut self, key: &str) {
        self.counter += 1;
        self.store.log.append(&[hint(key, self.counter)]).unwrap();
    }

    /// Compacts all sealed segments and deletes the inputs of the previous compaction.
    pub(super) fn compact(&mut self) {
        self.compact_with(&MergedFiles::new());
    }

    /// Like [`Fixture::compact`]. Returns the number of dropped tombstones.
    pub(super) fn compact_with(&mut self, files: &MergedFiles<FaultyDisk>) -> u64 {
        let options = CompactionOptions { seed: self.counter, lowest_live_fraction: 2.0 };
        let mut compaction = self.store.log.begin_compaction(options);
        compaction.use_merged_files(files);
        let live = self.live.clone();
        let mut is_current = |records: &[RecordRef]| {
            let current = |record: &RecordRef| match &record.owner {
                RecordOwner::Key(_) => live.values().any(|location| location.is_same_record(&record.location)),
                RecordOwner::Hint(_) => false,
            };
            records.iter().map(current).collect()
        };
        while compaction.step(4096, &mut is_current).unwrap() == Progress::More {}
        self.store.log.install(&compaction).unwrap();
        while let Some(moved) = compaction.relocations().unwrap() {
            for moved in moved {
                self.live
                    .values_mut()
                    .filter(|location| location.is_same_record(&moved.from))
                    .for_each(|location| *location = moved.to);
            }
        }
        self.store.log.retire(&compaction).unwrap();
        compaction.dropped_deletes()
    }

    fn page(&self, snapshot: &KeySnapshot, query: &KeyQuery) -> KeyPage {
        self.lister.select(snapshot, query, &|_| true).map(Selection::into_page).unwrap()
    }

    /// Collects all pages of a listing.
    fn list(&self, prefix: &str, from: &str, limit: usize) -> Vec<String> {
        let (mut found, mut from) = (Vec::new(), from.as_bytes().to_vec());
        loop {
            let page = self.page(&self.store.log.key_snapshot(), &query(prefix, &from, limit));
            found.extend(names(&page));
            match page.reach {
                PageEnd::End => return found,
                PageEnd::Through(key) => from = [&*key, &[0]].concat(),
            }
        }
    }

    fn expected(&self, prefix: &str, from: &str) -> Vec<String> {
        self.live.keys().filter(|key| key.starts_with(prefix) && key.as_str() >= from).cloned().collect()
    }
}

#[test]
fn listing_matches_the_model_across_sealing_compaction_and_restart() {
    for seed in 0..20 {
        let (mut random, mut fixture) = (Random::from_seed(seed), Fixture::new(4096));
        for step in 0..600 {
            let key = format!("{}/{:02}", ["a", "b", "c"][random.below(3) as usize], random.below(40));
            match random.below(10) {
                0..6 => fixture.put(&key),
                6..9 => fixture.delete(&key),
                _ => fixture.hint(&key),
            }
            if step % 97 == 96 {
                fixture.compact();
            }
            if step % 20 == 0 {
                let prefix = ["", "a", "b/", "b/1", "c/", "d"][random.below(6) as usize];
                let from = ["", "a/2", "b", "b/15", "z"][random.below(5) as usize];
                let limit = random.between(1, 50) as usize;
                assert_eq!(
                    fixture.list(prefix, from, limit),
                    fixture.expected(prefix, from),
                    "seed {seed}, step {step}"
                );
            }
        }
        fixture.store.log.close().unwrap();
        fixture.store = open(fixture.disk.clone(), options(4096)).unwrap();
        assert_eq!(fixture.list("", "", 7), fixture.expected("", ""), "seed {seed}, after restart");
    }
}

/// Uses a segment large enough for two packed chunks.
#[test]
fn buffered_entries_are_merged_with_packed_chunks() {
    let (mut random, mut fixture) = (Random::from_seed(1), Fixture::new(4 << 20));
    for _ in 0..5_000 {
        let key = format!("{}/{:03}", ["a", "b"][random.below(2) as usize], random.below(500));
        match random.below(4) {
            0 => fixture.delete(&key),
            1 => fixture.hint(&key),
            _ => fixture.put(&key),
        }
    }
    let snapshot = fixture.store.log.key_snapshot();
    let [run] = snapshot.runs.as_slice() else { panic!("expected one unsealed segment") };
    assert_eq!((run.closed_from::<FaultyDisk>(&[]).count(), run.open().len()), (2 + 7, 8));
    for (prefix, from) in [("", ""), ("a/2", ""), ("b/", "b/25")] {
        assert_eq!(fixture.list(prefix, from, 70), fixture.expected(prefix, from));
    }
}

#[test]
fn keys_of_a_dropped_partition_are_hidden_until_rewritten() {
    let mut fixture = Fixture::new(4096);
    for key in ["a/1", "a/2", "b/1"] {
        fixture.put(key);
    }
    let drop = Record { partition: PartitionId(u32::from(b'a')), body: Body::Drop };
    fixture.store.log.append(&[drop]).unwrap();
    assert_eq!(fixture.list("", "", 1), ["b/1"]);
    fixture.put("a/2");
    assert_eq!(fixture.list("", "", 1), ["a/2", "b/1"]);
    // Write enough to seal the drop into a checkpoint, then restart.
    (0..300).for_each(|_| fixture.put("c"));
    assert_eq!(fixture.list("", "", 1), ["a/2", "b/1", "c"]);
    fixture.store.log.close().unwrap();
    fixture.store = open(fixture.disk.clone(), options(4096)).unwrap();
    assert_eq!(fixture.list("", "", 1), ["a/2", "b/1", "c"]);
    assert_eq!(fixture.store.recovered.tables[&PartitionId(u32::from(b'a'))].index.len(), 1);
    assert!(fixture.store.recovered.findings.is_empty());
}

#[test]
fn page_reports_its_end_and_filters_partitions() {
    let mut fixture = Fixture::new(1 << 16);
    ["a1", "a2", "b1", "b2", "c1"].iter().for_each(|key| fixture.put(key));
    let snapshot = fixture.store.log.key_snapshot();
    let page = fixture.page(&snapshot, &query("", b"", 2));
    assert_eq!((names(&page), page.reach), (vec!["a1".into(), "a2".into()], PageEnd::at(b"a2")));
    let page = fixture.page(&snapshot, &query("b", b"", 2));
    assert_eq!(
        (names(&page), page.reach),
        (vec!["b1".into(), "b2".into()], PageEnd::End),
        "a full last page must report the end"
    );
    let page = fixture.page(&snapshot, &query("b", b"", 3));
    assert_eq!((names(&page), page.reach), (vec!["b1".into(), "b2".into()], PageEnd::End));
    let page = fixture
        .lister
        .select(&snapshot, &query("", b"", 9), &|partition| partition.0 == u32::from(b'b'))
        .map(Selection::into_page)
        .unwrap();
    assert_eq!((names(&page), page.reach), (vec!["b1".into(), "b2".into()], PageEnd::End));
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let mut fixture = Fixture::new(1 << 16);
    fixture.put("a");
    let before = fixture.store.log.key_snapshot();
    fixture.put("b");
    fixture.delete("a");
    assert_eq!(names(&fixture.page(&before, &query("", b"", 9))), ["a"]);
    assert_eq!(fixture.list("", "", 9), ["b"]);
}

#[test]
fn snapshot_is_stale_once_its_segments_are_deleted() {
    let mut fixture = Fixture::new(4096);
    (0..300).for_each(|number| fixture.put(&format!("key {:02}", number % 70)));
    let before = fixture.store.log.key_snapshot();
    fixture.compact();
    assert_eq!(
        names(&fixture.page(&before, &query("", b"", 99))).len(),
        70,
        "retired files must stay until the next compaction"
    );
    fixture.lister = KeyLister::new(fixture.disk.clone(), MAX_OPEN_KEY_FILES);
    fixture.compact();
    fixture.compact();
    let page = fixture.lister.select(&before, &query("", b"", 99), &|_| true).map(Selection::into_page);
    assert_eq!(page, Err(ListError::Stale));
    assert_eq!(fixture.list("", "", 9), fixture.expected("", ""));
}

#[test]
fn corrupt_key_file_fails_the_listing() {
    use crate::Disk;
    use crate::format::names::key_file_name;
    let mut fixture = Fixture::new(4096);
    (0..200).for_each(|number| fixture.put(&format!("key {number:03}")));
    let file = fixture.disk.open(&key_file_name(1)).unwrap();
    fixture.disk.write_at(&file, 100, &[0xff; 3]).unwrap();
    let page = fixture
        .lister
        .select(&fixture.store.log.key_snapshot(), &query("", b"", 9), &|_| true)
        .map(Selection::into_page);
    assert!(matches!(page, Err(ListError::Unreadable(_))), "{page:?}");
}

#[test]
fn work_per_page_is_bounded_when_skipping_tombstones() {
    let mut fixture = Fixture::new(1 << 20);
    let records: Vec<Record> = (0..40_000).map(|counter| delete(&format!("k{counter:06}"), counter + 1)).collect();
    records.chunks(1000).for_each(|batch| drop(fixture.store.log.append(batch).unwrap()));
    fixture.counter = 50_000;
    fixture.put("z");
    let page = fixture.page(&fixture.store.log.key_snapshot(), &query("", b"", 9));
    assert!(page.keys.is_empty());
    assert_eq!(page.reach, PageEnd::at(b"k016383"));
    assert_eq!(fixture.list("", "", 9), ["z"]);
}

/// Returns the number of sealed segments and the bytes read for ten pages of 100 keys.
fn bytes_read(keys: u64, overwrites: u64, segment_bytes: u32) -> (usize, u64) {
    let mut fixture = Fixture::new(segment_bytes);
    let name = |number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut records: Vec<Record> = (1..=keys).map(|number| put(&name(number), number)).collect();
    records.extend((1..=overwrites).map(|number| put("0000", keys + number)));
    records.chunks(1000).for_each(|batch| drop(fixture.store.log.append(batch).unwrap()));
    let snapshot = fixture.store.log.key_snapshot();
    fixture.page(&snapshot, &query("", b"", 1));
    let before = fixture.disk.bytes_read();
    let mut from = Vec::new();
    for _ in 0..10 {
        let page = fixture.page(&snapshot, &query("", &from, 100));
        assert_eq!(page.keys.len(), 100);
        from = [page.keys[99].as_bytes(), &[0]].concat();
    }
    (snapshot.sealed.len(), fixture.disk.bytes_read() - before)
}

#[test]
fn bytes_read_per_page_depend_only_on_the_segment_count() {
    const BLOCK: u64 = 17 << 10;
    for (keys, overwrites, segment_bytes) in
        [(2_000, 0, 1 << 20), (50_000, 0, 64 << 20), (50_000, 0, 1 << 20), (20_000, 30_000, 1 << 20)]
    {
        let (segments, read) = bytes_read(keys, overwrites, segment_bytes);
        // A page reads one block per file, or up to three when it crosses block boundaries or skips a hot key.
        let limit = 10 * 3 * BLOCK * segments as u64;
        assert!(read <= limit, "{keys} keys, {segments} segments: {read} bytes");
    }
}

#[test]
fn copies_have_the_records_and_the_clock_of_their_snapshot() {
    use super::{CopyDetail, CopyRequest, KeyFinder, Search};
    let mut fixture = Fixture::new(8 << 10);
    (0..300).for_each(|number| fixture.put(&format!("k{:02}", number * 7 % 100)));
    fixture.store.log.run_jobs().unwrap();
    fixture.delete("k00");
    let snapshot = fixture.store.log.key_snapshot();
    assert!(!snapshot.sealed.is_empty());
    fixture.put("k01");
    let finder = KeyFinder::new(fixture.disk.clone(), fixture.store.reader.clone());
    let clock: DotSet = (1..=301).map(|counter| Dot { actor: Actor(7), counter }).collect();
    for (detail, context, bytes) in
        [(CopyDetail::Values, clock, (40, 0)), (CopyDetail::Summary, DotSet::EMPTY, (0, 40))]
    {
        let query =
            KeyQuery { copies: Some(CopyRequest { detail, limit: 90, partition: None }), ..query("k", b"", 100) };
        let page = finder
            .page(&snapshot, Search { query: &query, wanted: &|_| true, indexes: &[], is_due: &|| false })
            .unwrap();
        assert_eq!((page.keys.len(), page.copies.len()), (99, 90));
        for (copy, hash) in page.copies.iter().zip(page.entry_hashes) {
            assert_eq!(dunlin_model::causal::entry_hash(&copy.key, &copy.state.versions), hash);
            assert_eq!(copy.state.context, context);
            assert_eq!((copy.state.versions[0].content.value.len(), copy.omitted_bytes), bytes);
        }
    }
}

#[test]
fn summaries_of_larger_values_need_no_record() {
    use super::{CopyDetail, CopyRequest, KeyFinder, Search};
    let mut fixture = Fixture::with_options(options(64 << 10));
    for counter in 1..=20 {
        let record = object(&format!("k{counter:02}"), counter, [version(counter, 10_000)].into());
        fixture.store.log.append(&[record]).unwrap();
        fixture.store.log.run_jobs().unwrap();
    }
    let snapshot = fixture.store.log.key_snapshot();
    assert!(!snapshot.sealed.is_empty());
    // This reader knows no segment.
    let reader = crate::Reader::new(fixture.disk.clone(), snapshot.codec.clone());
    let copies = Some(CopyRequest { detail: CopyDetail::Summary, limit: 90, partition: None });
    let query = KeyQuery { copies, ..query("k", b"", 100) };
    let copies = |reader| {
        let search = Search { query: &query, wanted: &|_| true, indexes: &[], is_due: &|| false };
        KeyFinder::new(fixture.disk.clone(), reader).page(&snapshot, search).unwrap().copies
    };
    let expected = copies(fixture.store.reader.clone());
    assert_eq!(Vec::from_iter(expected.iter().map(|copy| copy.omitted_bytes)), [10_000; 20]);
    assert_eq!(copies(reader), expected);
}
