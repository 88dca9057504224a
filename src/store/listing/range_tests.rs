//! Compares ranges, folders and orders with a sorted map, and checks their cost.

use super::tests::{Fixture, object, version};
use super::{Candidate, FieldOrder, KeyFinder, KeyPage, KeyQuery, ListError, PageEnd, Search};
use crate::{Body, FaultyDisk, MergeOptions};
use bytes::Bytes;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{Direction, Key, KeyPrefix, Keyspace, PartitionKey, Random, Span};
use dunlin_model::filter::{Filter, IndexDefinition, Operator, Pointer, ValueCondition};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

const DIRECTIONS: [Direction; 2] = [Direction::Ascending, Direction::Descending];

/// A store whose values have a field `/0`, and the ranks that each key's siblings have there.
struct Store {
    fixture: Fixture,
    finder: KeyFinder<FaultyDisk>,
    indexes: Vec<IndexDefinition>,
    model: BTreeMap<Vec<u8>, Vec<u64>>,
    is_due: bool,
    /// The number of live entries that pages have examined.
    examined: Cell<usize>,
}

/// The keys under `p/` have a partition key.
fn partition_key_of(key: &[u8]) -> Option<PartitionKey> {
    PartitionKey::new(1, 4).filter(|_| key.starts_with(b"p/"))
}

fn field() -> Pointer {
    Pointer::try_from("/0".to_owned()).unwrap()
}

/// Returns a string that sorts like `rank`. The ranks from 10 to 19 and from 20 to 29 form two ties.
fn text(rank: u64) -> String {
    let padding = if (10..30).contains(&rank) { 200 } else { 0 };
    format!("{:05}{:padding$}{}", rank / 10, "", rank % 10)
}

fn filter(operator: Operator, rank: u64) -> Option<Arc<Filter>> {
    let condition = ValueCondition { field: Some(field()), operator, operand: text(rank).into() };
    Some(Arc::new(Filter { value: None, conditions: vec![condition] }))
}

fn top(prefix: &'static str, limit: usize) -> KeyQuery {
    let order = Some(FieldOrder { field: field(), resume: Bytes::new() });
    KeyQuery { prefix: prefix.into(), direction: Direction::Descending, order, limit, ..KeyQuery::default() }
}

impl Store {
    fn new(segment_bytes: u32) -> Store {
        let fixture = Fixture::new(segment_bytes);
        let finder =
            KeyFinder::new(fixture.disk.clone(), fixture.store.reader.clone()).with_placement(partition_key_of);
        let indexes = vec![IndexDefinition::new(KeyPrefix::default(), field())];
        Store { fixture, finder, indexes, model: BTreeMap::new(), is_due: false, examined: Cell::new(0) }
    }

    fn put(&mut self, key: impl AsRef<[u8]>, ranks: &[u64]) {
        let key = key.as_ref();
        self.append(&Key::from_parts(key, partition_key_of(key)).unwrap(), ranks);
        self.model.insert(key.to_vec(), ranks.to_vec());
    }

    fn append(&mut self, key: &Key, ranks: &[u64]) {
        let fixture = &mut self.fixture;
        let versions = ranks.iter().map(|rank| {
            fixture.counter += 1;
            let mut version = version(fixture.counter, 0);
            Arc::make_mut(&mut version.content).value = format!(r#"["{}"]"#, text(*rank)).into();
            version
        });
        let versions = versions.collect();
        let mut record = object("k", fixture.counter, versions);
        let Body::Object { key: stored, .. } = &mut record.body else { unreachable!() };
        *stored = key.clone();
        let location = fixture.store.log.append(&[record]).unwrap()[0].0;
        fixture.live.insert(format!("{key} {:?}", key.partition_key()), location);
    }

    /// Returns whether there was work to do.
    fn maintain(&mut self) -> bool {
        self.fixture.store.log.run_jobs().unwrap();
        let snapshot = self.fixture.store.log.key_snapshot();
        let status = self.finder.update_indexes(&snapshot, &self.indexes, 0);
        assert_eq!(status.errors, Vec::<String>::new());
        let options = MergeOptions { entries: usize::MAX, reserve_bytes: 0 };
        self.finder.merge_files(&snapshot, &self.indexes, options).unwrap() || status.written_files > 0
    }

    fn page(&self, query: &KeyQuery) -> KeyPage {
        let wanted = |_| {
            self.examined.set(self.examined.get() + 1);
            true
        };
        let search = Search { query, wanted: &wanted, indexes: &self.indexes, is_due: &|| self.is_due };
        self.finder.page(&self.fixture.store.log.key_snapshot(), search).unwrap()
    }

    /// Returns the first key of a full page, the number of examined entries, and the number of bytes read.
    fn cost(&self, query: &KeyQuery) -> (String, usize, u64) {
        // The first page opens files.
        self.page(query);
        self.examined.set(0);
        let before = self.fixture.disk.bytes_read();
        let page = self.page(query);
        assert_eq!(page.keys.len(), query.limit);
        (page.keys[0].to_string(), self.examined.get(), self.fixture.disk.bytes_read() - before)
    }

    fn list(&self, mut query: KeyQuery) -> Vec<Vec<u8>> {
        let mut listed = Vec::new();
        loop {
            let page = self.page(&query);
            assert!(page.keys.len() <= query.limit);
            for key in &page.keys {
                assert_eq!(key.partition_key().is_some(), key.as_bytes().starts_with(b"p/"));
                listed.push(key.as_bytes().to_vec());
                if let Some(folder) = query.folder_of(key) {
                    query.resume_at(Span::of_prefix(folder).exit(query.direction));
                }
            }
            let Some(last) = page.reach.through() else { return listed };
            query.resume_at(Span::only(last).exit(query.direction));
        }
    }

    fn expected(&self, query: &KeyQuery, matches: impl Fn(u64) -> bool) -> Vec<Vec<u8>> {
        let mut rows = Vec::new();
        for (key, ranks) in &self.model {
            if key.starts_with(&query.prefix) && query.from <= *key && (query.end.is_empty() || query.end > *key) {
                let matching = ranks.iter().filter(|rank| matches(**rank));
                rows.extend(matching.map(|rank| (query.order.as_ref().map(|_| rank), key.clone())));
            }
        }
        rows.sort();
        rows.dedup();
        if query.direction == Direction::Descending {
            rows.reverse();
        }
        if let Some(delimiter) = query.delimiter.first() {
            rows.dedup_by_key(|(_, key)| {
                key[query.prefix.len()..].split_inclusive(|byte| byte == delimiter).next().map(<[u8]>::to_vec)
            });
        }
        rows.into_iter().map(|(_, key)| key).collect()
    }

    fn check_random_query(&mut self, random: &mut Random) {
        let mut query =
            KeyQuery { direction: *random.pick(&DIRECTIONS).unwrap(), ..top("", 3 + random.below(60) as usize) };
        query.prefix = Bytes::from_static(random.pick(&[&b""[..], b"", b"p", b"p/", b"\xff", b"/\0"]).unwrap());
        for bound in [&mut query.from, &mut query.end] {
            if random.chance(0.3) {
                *bound = random_key(random).into();
            }
        }
        let rank = random.below(40);
        let operators = [(Operator::Gt, rank + 1..40), (Operator::Le, 0..rank + 1), (Operator::Eq, rank..rank + 1)];
        let mut ranks = 0..40;
        if let Some((operator, matching)) = operators.get(random.below(5) as usize) {
            query.filter = filter(*operator, rank);
            ranks = matching.clone();
        }
        if random.chance(0.6) {
            query.order = None;
        }
        // The lookup of one term may also list overwritten keys.
        let is_exact = query.order.is_some() || query.filter != filter(Operator::Eq, rank);
        if query.order.is_none() && is_exact {
            query.delimiter = Bytes::from_static(random.pick(&[&b""[..], b"/", b"\xff"]).unwrap());
        }
        self.is_due = random.chance(0.05);
        let mut listed = self.list(query.clone());
        listed.retain(|key| is_exact || self.model[key].contains(&rank));
        assert_eq!(listed, self.expected(&query, |rank| ranks.contains(&rank)), "{query:?}");
    }
}

fn random_key(random: &mut Random) -> Vec<u8> {
    match random.below(50) {
        0 => vec![u8::MAX; MAX_KEY_BYTES],
        1..10 => b"p/hot".to_vec(),
        _ => (0..=random.below(4)).map(|_| *random.pick(b"\0/p\xff").unwrap()).collect(),
    }
}

#[test]
#[ignore = "slow tier"]
fn pages_equal_a_sorted_map_in_every_state_of_the_files() {
    for segment_bytes in [16 << 10, 256 << 10] {
        let (mut store, mut random) = (Store::new(segment_bytes), Random::from_seed(segment_bytes.into()));
        store.append(&Keyspace::Uploads.key(b"internal"), &[1]);
        for step in 0..2_500 {
            let siblings = *random.pick(&[0, 1, 1, 1, 2]).unwrap();
            let ranks: Vec<u64> = (0..siblings).map(|_| random.below(40)).collect();
            store.put(random_key(&mut random), &ranks);
            match random.below(1_000) {
                0 => drop(store.fixture.compact_with(store.finder.merged_files())),
                1..15 => drop(store.maintain()),
                15..40 => store.fixture.hint("p"),
                40..50 => store.append(&Key::new("p/hot").unwrap(), &[]),
                // A value or a tombstone from the time of another rule for partition keys.
                50..120 => {
                    store.append(&Key::from_parts(&random_key(&mut random), PartitionKey::new(2, 4)).unwrap(), &ranks)
                }
                _ => {}
            }
            if step % 20 == 0 {
                store.check_random_query(&mut random);
            }
        }
        store.indexes.clear();
        (0..10).for_each(|_| store.check_random_query(&mut random));
    }
}

#[test]
fn cost_follows_the_page_and_not_the_store() {
    let mut store = Store::new(128 << 10);
    for number in 0..9_000 {
        store.put(format!("{}/{number:04}", ["p", "q", "r"][number as usize / 3_000]), &[100 + number]);
    }
    while store.maintain() {}
    let keys = |limit| KeyQuery { limit, ..KeyQuery::default() };
    let descending = |limit| KeyQuery { direction: Direction::Descending, ..keys(limit) };
    for (query, first, max_examined) in [
        (keys(20), "p/0000", 20),
        (descending(20), "r/8999", 20),
        (KeyQuery { delimiter: "/".into(), ..keys(3) }, "p/0000", 3),
        (KeyQuery { delimiter: "/".into(), ..descending(3) }, "r/8999", 3),
        (KeyQuery { filter: filter(Operator::Gt, 9_049), ..keys(20) }, "r/8950", 100),
        (KeyQuery { filter: filter(Operator::Gt, 0), ..descending(20) }, "r/8999", 1_100),
        (top("", 20), "r/8999", 40),
        (top("p/", 20), "p/2999", 40),
        (top("q/300", 5), "q/3009", 20),
    ] {
        let (key, examined, bytes) = store.cost(&query);
        assert!(key == first && examined <= max_examined && bytes < 150_000, "{key} {examined} {bytes} {query:?}");
    }
    // More candidates than a page keeps, after many keys that do not match.
    let query = KeyQuery { filter: filter(Operator::Gt, 4_000), ..keys(5_000) };
    assert_eq!(store.list(query.clone()), store.expected(&query, |rank| rank > 4_000));
}

#[test]
fn pages_of_a_tie_read_its_records_once_and_see_later_writes() {
    let mut store = Store::new(8 << 20);
    for number in 0..1_000 {
        store.put(format!("k{number:03}"), &[10 + number % 10]);
    }
    store.maintain();
    for direction in DIRECTIONS {
        let query = KeyQuery { direction, ..top("", 20) };
        store.examined.set(0);
        assert_eq!(store.list(query.clone()), store.expected(&query, |_| true));
        assert!(store.examined.get() < 5_000, "{}", store.examined.get());
        store.put("new", &[15]);
        store.put("k001", &[19, 10]);
        store.put("k002", &[]);
        store.put("k003", &[1]);
        store.put("k004", &[99]);
        assert_eq!(store.list(query.clone()), store.expected(&query, |_| true));
    }
}

#[test]
fn sorted_tie_is_not_used_for_other_partitions_or_an_older_snapshot() {
    let mut store = Store::new(8 << 20);
    (0..200).for_each(|number| store.put(format!("k{number:03}"), &[15]));
    store.maintain();
    let old = store.fixture.store.log.key_snapshot();
    store.put("k199", &[11]);
    let new = store.fixture.store.log.key_snapshot();
    let query = top("", 1);
    let keys = |snapshot, is_wanted: bool| {
        let search = Search { query: &query, wanted: &|_| is_wanted, indexes: &store.indexes, is_due: &|| false };
        store.finder.page(snapshot, search).unwrap().keys.iter().map(Key::to_string).collect::<String>()
    };
    assert_eq!(keys(&new, true), "k198");
    assert_eq!(keys(&new, false), "");
    assert_eq!(keys(&new, true), "k198");
    assert_eq!(keys(&old, true), "k199");
}

#[test]
fn overwritten_top_entries_are_purged_and_an_older_snapshot_is_refused() {
    let mut store = Store::new(8 << 20);
    (0..20).for_each(|number| store.put(format!("k{number}"), &[100 + number]));
    store.maintain();
    let snapshot = store.fixture.store.log.key_snapshot();
    (0..2_000).for_each(|number| store.put("k0", &[1_000 + number]));
    let query = top("", 5);
    assert_eq!(store.cost(&query).0, "k0");
    let old_page = |store: &Store| {
        let search = Search { query: &query, wanted: &|_| true, indexes: &store.indexes, is_due: &|| false };
        store.finder.page(&snapshot, search).map(|page| page.keys[0].to_string())
    };
    assert_eq!(old_page(&store), Ok("k19".into()));
    store.maintain();
    assert_eq!(store.cost(&query), ("k0".into(), 10, 0));
    assert_eq!(old_page(&store), Err(ListError::Stale));
}

#[test]
fn key_with_two_terms_has_one_entry_hash() {
    let mut store = Store::new(1 << 20);
    store.put("k", &[1, 2]);
    let page = store.page(&top("", 9));
    assert_eq!((page.keys.len(), page.entry_hashes.len()), (2, 1));
}

#[test]
fn selected_page_keeps_its_range_and_its_limit() {
    let select = |end: &'static str, reach, limit| {
        let candidate = |name| Candidate { term: Bytes::new(), key: Key::new([name]).unwrap() };
        let query = KeyQuery { from: "a".into(), end: end.into(), limit, ..KeyQuery::default() };
        let page = KeyPage::select(&query, b"bd0abcz".map(candidate).into(), reach);
        (page.keys.iter().map(Key::to_string).collect::<String>(), page.reach)
    };
    assert_eq!(select("", PageEnd::at(b"e"), 9), ("abcd".into(), PageEnd::at(b"e")));
    assert_eq!(select("", PageEnd::End, 9), ("abcdz".into(), PageEnd::End));
    assert_eq!(select("", PageEnd::End, 3), ("abc".into(), PageEnd::at(b"c")));
    assert_eq!(select("c", PageEnd::at(b"e"), 9), ("ab".into(), PageEnd::End));
}
