use super::tests::{Fixture, names, object, options, version};
use super::{IndexStatus, KeyFinder, KeyPage, KeyQuery, PageEnd, Search};
use crate::format::names::{index_file_name, is_index_file, segment_name};
use crate::key_file::{KeyRun, write_key_file};
use crate::{Disk, Encryption, FaultyDisk, FileName, MAX_COMPACTION_KEY_FILES, MergeError, MergeOptions, SecretKey};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{KeyPrefix, Random};
use dunlin_model::filter::{Filter, IndexDefinition, Operator, Pointer, ValueCondition};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A store of JSON values with a field `/n`, and the numbers that each key's siblings have there.
struct Store {
    fixture: Fixture,
    finder: KeyFinder<FaultyDisk>,
    indexes: Vec<IndexDefinition>,
    model: BTreeMap<String, Vec<u64>>,
}

fn field() -> Pointer {
    Pointer::try_from("/n".to_owned()).unwrap()
}

fn tenant_index(tenant: u64) -> IndexDefinition {
    IndexDefinition::new(KeyPrefix::new(format!("k{tenant}/")), field())
}

fn equals(number: u64) -> Option<Arc<Filter>> {
    let condition = ValueCondition { field: Some(field()), operator: Operator::Eq, operand: number.into() };
    Some(Arc::new(Filter { value: None, conditions: vec![condition] }))
}

impl Store {
    fn new(fixture: Fixture) -> Store {
        let finder = KeyFinder::new(fixture.disk.clone(), fixture.store.reader.clone());
        let indexes = vec![IndexDefinition::new(KeyPrefix::new("k"), field())];
        Store { fixture, finder, indexes, model: BTreeMap::new() }
    }

    /// Writes the numbers below 10 for each of 100 tenants, with one key per number.
    fn with_tenants(indexes: Vec<IndexDefinition>) -> Store {
        let mut store = Store { indexes, ..Store::new(Fixture::new(16 << 10)) };
        for number in 0..10 {
            (0..100).for_each(|tenant| store.put(&format!("k{tenant}/{number}"), &[number]));
        }
        store
    }

    /// Checks that a tenant's only key with `number` is found. Returns whether no other key was examined.
    fn finds_without_scan(&self, tenant: u64, number: u64) -> bool {
        let query = KeyQuery {
            prefix: format!("k{tenant}/").into(),
            limit: 100,
            filter: equals(number),
            ..KeyQuery::default()
        };
        let checks = Cell::new(0);
        let wanted = |_| {
            checks.set(checks.get() + 1);
            true
        };
        let search = Search { query: &query, wanted: &wanted, indexes: &self.indexes, is_due: &|| false };
        let page = self.finder.page(&self.fixture.store.log.key_snapshot(), search).unwrap();
        assert_eq!(names(&page), [format!("k{tenant}/{number}")]);
        // The partition of each candidate is checked twice.
        checks.get() == 2
    }

    /// Makes every later update fail that reads a record of a sealed segment.
    fn corrupt_sealed_records(&self) {
        let disk = &self.fixture.disk;
        for sealed in self.fixture.store.log.key_snapshot().sealed.iter() {
            disk.write_at(&disk.open(&segment_name(sealed.segment)).unwrap(), 0, &[0; 16 << 10]).unwrap();
        }
    }

    fn put(&mut self, key: &str, numbers: &[u64]) {
        let fixture = &mut self.fixture;
        let versions = numbers.iter().map(|number| {
            fixture.counter += 1;
            let mut version = version(fixture.counter, 0);
            Arc::make_mut(&mut version.content).value = format!(r#"{{"pad":"{:50}","n":{number}}}"#, "").into();
            version
        });
        let versions = versions.collect();
        let appended = fixture.store.log.append(&[object(key, fixture.counter, versions)]).unwrap();
        fixture.live.insert(key.to_owned(), appended[0].0);
        self.model.insert(key.to_owned(), numbers.to_vec());
    }

    fn update(&self) -> IndexStatus {
        self.finder.update_indexes(&self.fixture.store.log.key_snapshot(), &self.indexes, 0)
    }

    fn build_all(&self) -> u64 {
        let statuses: Vec<_> =
            std::iter::repeat_with(|| self.update()).take_while(|now| now.written_files > 0).collect();
        assert_eq!((self.update().missing_files, self.update().errors), (0, Vec::new()));
        statuses.len() as u64
    }

    fn page(&self, number: u64, from: &[u8], limit: usize) -> KeyPage {
        let filter = equals(number);
        let query = KeyQuery { prefix: "k".into(), from: from.to_vec().into(), limit, filter, ..KeyQuery::default() };
        let search = Search { query: &query, wanted: &|_| true, indexes: &self.indexes, is_due: &|| false };
        self.finder.page(&self.fixture.store.log.key_snapshot(), search).unwrap()
    }

    fn candidates(&self, number: u64, limit: usize) -> Vec<String> {
        let (mut found, mut from) = (Vec::new(), Vec::new());
        loop {
            let page = self.page(number, &from, limit);
            found.extend(names(&page));
            let PageEnd::Through(last) = page.reach else { return found };
            from = [&*last, &[0]].concat();
        }
    }

    fn expected(&self, number: u64) -> Vec<String> {
        let matching = self.model.iter().filter(|(key, numbers)| key.starts_with('k') && numbers.contains(&number));
        matching.map(|(key, _)| key.clone()).collect()
    }

    fn merge_step(&self, entries: usize, reserve_bytes: u64) -> Result<bool, MergeError> {
        self.finder.merge_files(
            &self.fixture.store.log.key_snapshot(),
            &self.indexes,
            MergeOptions { entries, reserve_bytes },
        )
    }

    /// Returns the number of steps.
    fn merge_all(&mut self) -> usize {
        self.fixture.store.log.run_jobs().unwrap();
        self.build_all();
        (0..).take_while(|_| self.merge_step(500, 0).unwrap()).count()
    }

    fn list(&self, limit: usize) -> Vec<String> {
        let query = KeyQuery { limit, ..KeyQuery::default() };
        let search = Search { query: &query, wanted: &|_| true, indexes: &[], is_due: &|| false };
        names(&self.finder.page(&self.fixture.store.log.key_snapshot(), search).unwrap())
    }

    fn restart_finder(&mut self) {
        self.finder = KeyFinder::new(self.fixture.disk.clone(), self.fixture.store.reader.clone());
    }

    fn merged_files(&self) -> Vec<FileName> {
        self.fixture.disk.list().unwrap().into_iter().filter(|name| name.0.starts_with("merged-")).collect()
    }

    fn index_files(&self) -> Vec<FileName> {
        self.fixture.disk.list().unwrap().into_iter().filter(is_index_file).collect()
    }
}

#[test]
fn no_match_is_missed_while_indexes_are_built_and_segments_are_compacted() {
    let (mut store, mut random) = (Store::new(Fixture::new(32 << 10)), Random::from_seed(5));
    for step in 0..3_000 {
        let key = match random.below(200) {
            0 => "k".repeat(MAX_KEY_BYTES),
            1 => "other".to_owned(),
            number => format!("k{number}"),
        };
        let siblings = [0, 1, 1, 1, 2][random.below(5) as usize];
        let numbers: Vec<u64> = (0..siblings).map(|_| random.below(20).saturating_sub(10)).collect();
        store.put(&key, &numbers);
        match random.below(300) {
            0 => store.fixture.compact(),
            1 | 2 => store.fixture.store.log.run_jobs().unwrap(),
            3..6 => assert_eq!(store.update().errors, Vec::<String>::new()),
            6..9 => store.fixture.hint(&key),
            _ => {}
        }
        if step % 40 == 0 {
            let (number, limit) = (random.below(3), 1 + random.below(60) as usize);
            let mut confirmed = store.candidates(number, limit);
            confirmed.retain(|key| store.model[key].contains(&number));
            assert_eq!(confirmed, store.expected(number), "step {step}");
        }
    }
    store.build_all();
    assert_eq!(store.index_files().len(), store.fixture.store.log.key_snapshot().sealed.len());
    store.indexes.clear();
    assert_eq!((store.update(), store.index_files()), (IndexStatus::default(), Vec::new()));
    assert_eq!(store.candidates(1, 7), store.expected(1), "a scan lists only matches");
}

#[test]
fn lookup_reads_only_its_matches_and_skips_overwritten_values() {
    let mut store = Store::new(Fixture::new(1 << 20));
    for number in 0..3_000 {
        store.put(&format!("k{number}"), &[u64::MAX]);
        if number == 2_500 {
            store.update();
        }
    }
    (0..9_000).for_each(|number| store.put(&format!("k{number}"), &[number % 3_000]));
    store.fixture.store.log.run_jobs().unwrap();
    assert!(store.build_all() > 0);
    let before = store.fixture.disk.bytes_read();
    assert_eq!(store.candidates(7, 100), ["k3007", "k6007", "k7"]);
    assert!(store.fixture.disk.bytes_read() - before < 50_000, "a scan reads a megabyte");
    assert_eq!(store.page(u64::MAX, b"", 100), KeyPage { keys: Vec::new(), reach: PageEnd::End, ..KeyPage::default() });
}

#[test]
fn lookup_reports_no_hash_of_an_overwritten_record_in_an_unindexed_segment() {
    let mut store = Store::new(Fixture::new(16 << 10));
    store.put("k", &[1]);
    for _ in 0..1_000 {
        store.put("k-filler", &[0]);
    }
    store.fixture.store.log.run_jobs().unwrap();
    store.put("k", &[2]);
    // Only the newest segment gets an index, because files would use the disk reserve.
    let status = store.finder.update_indexes(&store.fixture.store.log.key_snapshot(), &store.indexes, u64::MAX / 2);
    assert!(status.missing_files > 0);
    assert_eq!(store.page(1, b"", 10).entry_hashes, Vec::<u64>::new());
}

#[test]
fn encrypted_index_files_are_reused_and_rebuilt_if_missing_or_corrupt() {
    let (mut options, secret) = (options(16 << 10), SecretKey::new([1; 32]));
    options.codec.encryption = Some(Encryption { master_keys: vec![secret.clone()], fresh_data_key: secret });
    let mut store = Store::new(Fixture::with_options(options));
    (0..400).for_each(|number| store.put(&format!("k{number}-secret"), &[number % 2]));
    store.fixture.store.log.run_jobs().unwrap();
    assert!(store.build_all() > 2);
    let (files, disk) = (store.index_files(), store.fixture.disk.clone());
    assert!(files.iter().all(|name| !disk.inner().contents()[name].windows(6).any(|bytes| bytes == b"secret")));
    store.restart_finder();
    assert_eq!(store.build_all(), 0, "a new process opens the existing files");
    disk.remove(&files[0]).unwrap();
    disk.write_at(&disk.open(&files[1]).unwrap(), 40, b"corrupt").unwrap();
    assert_eq!(store.candidates(1, 50), store.expected(1));
    assert_eq!(store.build_all(), 2);
    assert_eq!((store.candidates(0, 50), store.index_files()), (store.expected(0), files));
}

#[test]
#[ignore = "slow tier"]
fn merged_files_do_not_change_results_during_compactions_and_restarts() {
    let (mut store, mut random, mut merged_checks) = (Store::new(Fixture::new(4096)), Random::from_seed(6), 0);
    for step in 0..6_000 {
        let key = format!("k{}", random.below(800));
        if random.chance(0.3) {
            store.fixture.delete(&key);
            store.model.remove(&key);
        } else {
            store.put(&key, &[random.below(9)]);
        }
        match random.below(400) {
            0 => store.restart_finder(),
            1..6 => drop(store.fixture.compact_with(store.finder.merged_files())),
            6..30 => drop(store.update()),
            30..40 => store.fixture.hint(&key),
            40..140 => assert!(store.merge_step(60, 0).err().is_none_or(|error| error.is_missing_file())),
            _ => {}
        }
        if step % 50 == 0 {
            assert!(store.list(usize::MAX).iter().eq(store.model.keys()), "step {step}");
            let mut confirmed = store.candidates(1, 40);
            confirmed.retain(|key| store.model.get(key) == Some(&vec![1]));
            assert_eq!(confirmed, store.expected(1), "step {step}");
            merged_checks += usize::from(store.merged_files().len() > 2);
        }
    }
    assert!(merged_checks > 50);
}

#[test]
fn reads_grow_logarithmically_with_the_segments() {
    let (mut store, reads) = (Store::new(Fixture::new(4096)), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&reads);
    store.fixture.disk.intercept(move |operation, _| {
        counter.fetch_add(usize::from(operation.starts_with("read")), Ordering::Relaxed);
        None
    });
    let mut segments = 0;
    for number in 0..9_000 {
        store.put(&format!("k{}", number * 7_919 % 6_000), &[number]);
        if number % 150 == 149 {
            store.merge_all();
            segments = store.fixture.store.log.key_snapshot().sealed.len();
            for read in [&(|| store.list(10)) as &dyn Fn() -> Vec<String>, &|| store.candidates(number, 10)] {
                // The first call opens files.
                read();
                reads.store(0, Ordering::Relaxed);
                assert!(!read().is_empty());
                let reads = reads.load(Ordering::Relaxed);
                assert!((1..=5 + segments.ilog2() as usize).contains(&reads), "{reads} reads for {segments} segments");
            }
        }
    }
    assert!(segments > 200);
}

#[test]
fn tombstones_are_dropped_from_a_store_with_many_segments() {
    let mut store = Store::new(Fixture::new(4096));
    store.indexes.clear();
    while store.fixture.store.log.key_snapshot().sealed.len() < MAX_COMPACTION_KEY_FILES + 50 {
        store.put(&format!("k{}", store.fixture.counter), &[0; 20]);
    }
    store.fixture.store.log.seal_tail().unwrap();
    ["k0", "never written"].iter().for_each(|key| store.fixture.delete(key));
    store.fixture.store.log.seal_tail().unwrap();
    store.merge_all();
    let last = store.fixture.store.log.key_snapshot().sealed.last().unwrap().segment;
    store.fixture.store.log.prioritize_compaction(last);
    assert!(store.fixture.compact_with(store.finder.merged_files()) > 0);
    assert_ne!(store.list(1), ["k0"]);
}

#[test]
fn merged_file_is_rewritten_once_obsolete_entries_have_slowed_listings() {
    let mut store = Store::new(Fixture::new(4096));
    (0..500).for_each(|number| store.put(&format!("k{number}"), &[number]));
    store.merge_all();
    store.fixture.compact();
    store.merge_all();
    let before = store.merged_files();
    (0..50).for_each(|_| assert_eq!(store.list(500).len(), 500));
    assert!(store.merge_all() > 0);
    assert!(store.merged_files() != before && store.merged_files().len() == before.len());
}

#[test]
fn encrypted_merged_files_are_reused_and_rebuilt_if_missing_or_corrupt() {
    let (mut options, secret) = (options(4096), SecretKey::new([1; 32]));
    options.codec.encryption = Some(Encryption { master_keys: vec![secret.clone()], fresh_data_key: secret });
    let mut store = Store::new(Fixture::with_options(options));
    (0..400).for_each(|number| store.put(&format!("k{number}-secret"), &[number % 2]));
    assert_eq!(store.merge_step(500, u64::MAX), Ok(false), "the reserve must stay free");
    store.merge_all();
    let (files, disk) = (store.merged_files(), store.fixture.disk.clone());
    assert!(files.iter().all(|name| !disk.inner().contents()[name].windows(6).any(|bytes| bytes == b"secret")));
    store.restart_finder();
    assert_eq!(store.merge_all(), 0, "a new process opens the existing files");
    for (missing, corrupt) in [(0, 1), (1, 0)] {
        disk.remove(&files[missing]).unwrap();
        disk.write_at(&disk.open(&files[corrupt]).unwrap(), 40, b"corrupt").unwrap();
        assert_eq!(store.list(500).len(), 400);
        (0..2).for_each(|number| assert_eq!(store.candidates(number, 50), store.expected(number)));
        assert_eq!((store.merge_all(), &store.merged_files()), (2, &files));
    }
    store.indexes.clear();
    assert_eq!((store.merge_all(), store.merged_files().len()), (0, 1));
}

#[test]
fn files_and_reads_do_not_grow_with_the_indexes() {
    let cost = |indexes| {
        let mut store = Store::with_tenants(indexes);
        store.fixture.store.log.run_jobs().unwrap();
        let before = store.fixture.disk.bytes_read();
        store.build_all();
        let bytes_read = store.fixture.disk.bytes_read() - before;
        store.merge_all();
        assert!((0..100).all(|tenant| store.finds_without_scan(tenant, tenant % 10)));
        (store.fixture.disk.list().unwrap().len(), bytes_read)
    };
    let shared = IndexDefinition::new(KeyPrefix::new("k"), field());
    let (files, bytes_read) = cost((0..1_000).map(tenant_index).chain([shared.clone()]).collect());
    let (files_of_one, bytes_read_by_one) = cost(vec![shared]);
    assert_eq!(files, files_of_one);
    assert!(bytes_read < bytes_read_by_one * 5 / 4, "{bytes_read} bytes against {bytes_read_by_one}");
}

#[test]
fn index_of_a_new_tenant_changes_no_file_and_reads_no_record() {
    let mut store = Store::with_tenants((0..100).map(tenant_index).collect());
    store.fixture.store.log.seal_tail().unwrap();
    store.merge_all();
    store.corrupt_sealed_records();
    store.indexes.push(tenant_index(100));
    assert_eq!((store.build_all(), store.merge_all()), (0, 0));
    store.restart_finder();
    assert_eq!((store.build_all(), store.merge_all()), (0, 0));
    (0..3).for_each(|number| store.put(&format!("k100/{number}"), &[number]));
    assert!(store.finds_without_scan(100, 1));
}

#[test]
fn other_tenants_never_scan_while_an_index_is_added_and_removed() {
    let mut store = Store::with_tenants((1..100).map(tenant_index).collect());
    store.merge_all();
    let before = (store.index_files(), store.update().file_bytes);
    store.indexes.push(tenant_index(0));
    assert!(!store.finds_without_scan(0, 0));
    while store.update().missing_files > 0 {
        for number in 0..10 {
            store.finds_without_scan(0, number);
            assert!(store.finds_without_scan(7, number));
        }
        store.merge_step(usize::MAX, 0).unwrap();
    }
    assert!((0..10).all(|number| store.finds_without_scan(0, number)));
    store.indexes.pop();
    store.update();
    assert!((0..10).all(|number| store.finds_without_scan(7, number)));
    store.corrupt_sealed_records();
    assert!(store.build_all() > 0, "the remaining entries are copied");
    assert_eq!((store.index_files(), store.update().file_bytes), before);
}

#[test]
fn new_index_gets_the_records_that_a_lookup_has_indexed_ahead_of_the_update() {
    let mut store = Store { indexes: vec![tenant_index(0)], ..Store::new(Fixture::new(1 << 20)) };
    store.put("k1/0", &[0]);
    store.update();
    let snapshot = store.fixture.store.log.key_snapshot();
    store.put("k1/1", &[1]);
    store.put("k0/1", &[1]);
    assert!(store.finds_without_scan(0, 1));
    store.indexes.push(tenant_index(1));
    store.finder.update_indexes(&snapshot, &store.indexes, 0);
    assert!(store.finds_without_scan(1, 1) && store.finds_without_scan(1, 0) && store.finds_without_scan(0, 1));
}

#[test]
fn lookup_does_not_index_a_backlog_that_has_only_other_tenants() {
    let mut store = Store { indexes: (0..2).map(tenant_index).collect(), ..Store::new(Fixture::new(1 << 20)) };
    store.put("k0/0", &[0]);
    store.update();
    (0..500).for_each(|number| store.put(&format!("k1/{number}"), &[number]));
    let before = store.fixture.disk.bytes_read();
    assert!(store.finds_without_scan(0, 0));
    assert!(store.fixture.disk.bytes_read() - before < 5_000);
}

#[test]
fn removed_index_frees_its_space_on_a_full_disk() {
    let mut store = Store::with_tenants((0..100).map(tenant_index).collect());
    store.merge_all();
    store.indexes.truncate(1);
    store.finder.update_indexes(&store.fixture.store.log.key_snapshot(), &store.indexes, u64::MAX);
    assert_eq!(store.index_files(), Vec::new());
    assert!(!store.finds_without_scan(0, 3));
}

#[test]
fn index_file_without_a_list_of_definitions_is_replaced() {
    let mut store = Store::with_tenants(vec![tenant_index(0)]);
    store.fixture.store.log.run_jobs().unwrap();
    let snapshot = store.fixture.store.log.key_snapshot();
    let sealed = &snapshot.sealed[0];
    let stamp = sealed.stamp(tenant_index(0).id());
    let run = KeyRun::new(sealed.segment, 0, snapshot.codec.keys().segment_key(sealed.data_key));
    write_key_file(&*store.fixture.disk, &run.into_index(stamp)).unwrap();
    store.build_all();
    assert!(!store.index_files().contains(&index_file_name(sealed.segment, stamp)) && store.finds_without_scan(0, 0));
}
