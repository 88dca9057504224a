//! Tests of the files of a continuous backup, without a cluster.

use super::digests::Digests;
use super::directory::{FileKind, FileName};
use super::points::{Header, Origin, Points};
use super::restore::choose;
use super::retention::{prune, shorten_history};
use crate::backup::restore_time::RestoreTime;
use crate::backup::runs::{FAN_IN, RecordKind, Runs, deletion_line};
use dunlin_api::Timestamp;
use dunlin_model::base::{KeyPrefix, WallTime};
use dunlin_runtime::maintenance::restore::Existing;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

fn points() -> (TempDir, Points) {
    let directory = tempfile::tempdir().unwrap();
    let points = Points::new(directory.path(), Vec::new(), directory.path());
    (directory, points)
}

fn header(number: u64, seconds: u64) -> Header {
    let time = Timestamp(WallTime(seconds * 1000));
    Header {
        origin: Origin::default(),
        number,
        id: number,
        previous: (number > 1).then_some(number - 1),
        started_at: time,
        ended_at: time,
        cursor: String::new(),
        restoring: Vec::new(),
        pinned: Vec::new(),
        policies: json_patch::diff(&Value::Null, &json!(number)),
    }
}

fn add(points: &Points, header: &Header, lines: &[String]) {
    let mut run = points.scratch().writer().unwrap();
    for line in lines {
        run.write_line(line).unwrap();
    }
    let file = points.write(header, Runs::with_base(points.scratch().run_of(run).unwrap())).unwrap();
    file.publish(header.file_name().to_string()).unwrap();
}

/// Returns the newest file with this number.
fn file(points: &Points, number: u64) -> FileName {
    points.files().unwrap().into_iter().rfind(|file| file.number == number).unwrap()
}

fn lines_at(points: &Points, number: u64) -> Vec<String> {
    let mut state = points.state(file(points, number), &[]).unwrap();
    assert_eq!(state.policies, number);
    let records = std::iter::from_fn(|| state.records.pop().unwrap());
    records.filter(|record| record.kind != RecordKind::Deletion).map(|record| record.line).collect()
}

#[test]
fn restore_points_survive_merges_and_retention() {
    let (_directory, points) = points();
    let mut model = BTreeMap::new();
    let mut states = BTreeMap::new();
    let last = 3 * FAN_IN as u64;
    for number in 1..=last {
        let key = format!("k{}", number % 7);
        let mut lines = vec![json!({"key": key, "part": number}).to_string(); number as usize % 3];
        lines.push(json!({"key": key, "siblings": [number]}).to_string());
        model.insert(key.clone(), lines.clone());
        if number % 5 == 0 {
            model.remove(&key);
            lines = vec![deletion_line(key.as_bytes())];
        }
        add(&points, &header(number, number), &lines);
        states.insert(number, model.values().flatten().cloned().collect::<Vec<_>>());
        assert_eq!(lines_at(&points, number), states[&number]);
    }
    for (grace_s, files) in [(0, last + 1), (3600, last + 1), (0, 11)] {
        prune(&points, Duration::from_secs(10), Duration::from_secs(grace_s)).unwrap();
        assert_eq!(points.files().unwrap().len() as u64, files);
        points.verify(|_| {}).unwrap();
        for number in last - 10..=last {
            assert_eq!(lines_at(&points, number), states[&number]);
        }
    }
}

#[test]
fn missing_or_foreign_file_is_detected() {
    for third in [header(4, 3), Header { previous: Some(9), ..header(3, 3) }] {
        let (_directory, points) = points();
        for header in [&header(1, 1), &header(2, 2), &third] {
            add(&points, header, &[]);
        }
        assert_eq!(points.check_names(third.file_name()).is_ok(), third.number == 3);
        assert!(points.state(file(&points, 2), &[]).is_ok());
        assert!(points.state(third.file_name(), &[]).is_err());
        assert!(points.verify(|_| {}).unwrap_err().to_string().ends_with("--at 1970-01-01T00:00:02.000Z"));
    }
}

#[test]
fn copy_with_the_files_from_before_and_after_a_rollback_has_all_restore_points() {
    let (_directory, points) = points();
    let line = |id: u64| json!({"key": format!("k{id}"), "siblings": [id]}).to_string();
    let keep = Duration::from_secs(4);
    // Each file has its id as its time and key. After 4, the directory returns to 1, and after 6 to 3.
    let chains: [&[u64]; 7] = [&[1], &[1, 2], &[1, 2, 3], &[1, 2, 3, 4], &[1, 5], &[1, 5, 6], &[1, 2, 3, 7]];
    for chain in chains {
        let (&id, earlier) = chain.split_last().unwrap();
        let header = Header { id, previous: earlier.last().copied(), ..header(chain.len() as u64, id) };
        add(&points, &header, &[line(id)]);
        points.verify(|_| {}).unwrap();
        points.check_names(header.file_name()).unwrap();
        assert_eq!(choose(&points, None, b"", Existing::Refuse).unwrap().id, id);
        assert_eq!(lines_at(&points, header.number), Vec::from_iter(chain.iter().copied().map(line)));
    }
    assert_eq!(choose(&points, Some(WallTime(4_500)), b"", Existing::Refuse).unwrap().id, 4);
    for _ in 0..2 {
        prune(&points, keep, Duration::ZERO).unwrap();
    }
    points.verify(|_| {}).unwrap();
}

#[test]
fn time_in_a_gap_or_in_an_unfinished_restore_is_refused() {
    let (_directory, points) = points();
    for header in
        [header(1, 5), header(2, 10), Header { restoring: vec![KeyPrefix::new(b"a/")], ..header(3, 30) }, header(4, 50)]
    {
        add(&points, &header, &[]);
    }
    let at = |ms, prefix: &str| {
        choose(&points, Some(WallTime(ms)), prefix.as_bytes(), Existing::Refuse).map(|point| point.number)
    };
    assert_eq!(
        [4_999, 9_999, 10_000, 20_000, 20_001, 30_000, 60_001].map(|ms| at(ms, "b/").ok()),
        [None, Some(1), Some(2), Some(2), None, Some(3), None]
    );
    let refusal = at(30_000, "").unwrap_err().to_string();
    assert!(refusal.contains("00:00:10.000Z before") && refusal.contains("00:00:50.000Z after"), "{refusal}");
}

#[test]
fn unfinished_restore_keeps_only_the_restore_points_that_it_needs() {
    let (_directory, points) = points();
    let line = |number: u64| json!({"key": "a/k", "siblings": [number]}).to_string();
    let prefix = KeyPrefix::new("a/");
    for number in 1..=20 {
        let mut header = header(number, number * 10);
        if number > 5 {
            header.restoring = vec![prefix.clone()];
            header.pinned = [20_000, 50_000].map(|time| (prefix.clone(), Timestamp(WallTime(time)))).into();
        }
        add(&points, &header, &[line(number)]);
    }
    for _ in 0..5 {
        prune(&points, Duration::from_secs(10), Duration::ZERO).unwrap();
    }
    assert_eq!(Vec::from_iter(points.files().unwrap().iter().map(|file| file.number)), [2, 5, 19, 20]);
    points.verify(|_| {}).unwrap();
    assert_eq!([2, 5, 20].map(|number| lines_at(&points, number)), [2, 5, 20].map(|number| vec![line(number)]));
    add(&points, &header(21, 210), &[]);
    prune(&points, Duration::from_secs(10), Duration::ZERO).unwrap();
    assert_eq!(points.files().unwrap()[0].number, 19);
}

#[test]
fn unfinished_restore_does_not_hide_later_points_silently() {
    let (_directory, points) = points();
    add(&points, &header(1, 5), &[]);
    for number in [2, 3] {
        add(&points, &Header { restoring: vec![KeyPrefix::new("a/")], ..header(number, number * 50) }, &[]);
    }
    let refusal = choose(&points, None, b"", Existing::Overwrite).unwrap_err().to_string();
    assert!(refusal.contains("--force --at 1970-01-01T00:02:30.000Z"), "{refusal}");
    let at = |ms, existing| choose(&points, Some(WallTime(ms)), b"a/", existing).ok().map(|point| point.number);
    assert_eq!(at(150_000, Existing::Overwrite), Some(3));
    assert_eq!(at(150_001, Existing::Overwrite), None);
    assert_eq!(at(150_000, Existing::Refuse), None);
}

#[test]
fn long_history_gets_a_new_base_and_keeps_its_restore_points() {
    let (_directory, points) = points();
    let line = |number: u64| json!({"key": "k", "siblings": [number]}).to_string();
    let bases = || {
        Vec::from_iter(
            points.files().unwrap().iter().filter(|file| file.kind == FileKind::Base).map(|file| file.number),
        )
    };
    for number in 1..=2 * FAN_IN as u64 + 2 {
        add(&points, &header(number, number), &[line(number)]);
        shorten_history(&points, FAN_IN as u64 * 4096).unwrap();
    }
    assert_eq!(bases(), [1, 17, 33]);
    points.check_names(file(&points, 34)).unwrap();
    assert!(points.check_names(file(&points, 33)).is_err() && points.check_names(header(35, 35).file_name()).is_err());
    points.verify(|_| {}).unwrap();
    for number in [1, 16, 17, 18, 34] {
        assert_eq!(lines_at(&points, number), [line(number)]);
    }
    prune(&points, Duration::from_secs(10), Duration::ZERO).unwrap();
    assert_eq!(bases(), [17, 33]);
}

#[test]
fn time_needs_a_zone() {
    assert_eq!("1970-01-01T01:00:05+01:00".parse().ok(), Some(RestoreTime::At(UNIX_EPOCH + Duration::from_secs(5))));
    assert_eq!("10m ago".parse().ok(), Some(RestoreTime::Ago(Duration::from_secs(600))));
    assert!("1970-01-01T01:00:05".parse::<RestoreTime>().is_err());
}

#[test]
fn digests_report_exactly_the_changes_while_the_table_grows() {
    let mut digests = Digests::new(&std::env::temp_dir()).unwrap();
    for (line, is_change) in
        [(None, false), (Some("a"), true), (Some("a"), false), (Some("b"), true), (None, true), (Some("b"), true)]
    {
        for key in 0..1000u32 {
            assert_eq!(digests.replace(&key.to_le_bytes(), line).unwrap(), is_change);
        }
    }
}
