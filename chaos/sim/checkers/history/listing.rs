//! Read-your-writes and integrity for listings: a page contains all live keys in its range, and only keys that were
//! written.

use super::{ObservedRead, check_stale};
use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteId, WriteKind, WriteSet, WriteStatus, write_of};
use dunlin_model::base::{Key, Time};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};

/// The result of a successful listing.
#[derive(Debug)]
pub struct ObservedPage<'a> {
    /// The query of the request.
    pub query: &'a KeyQuery,
    /// The page in the response.
    pub page: &'a KeyPage,
    /// The read quorum R for each partition.
    pub reads: usize,
    /// The zone of the node that received the request, if R is a local quorum.
    pub zone: Option<u8>,
    /// The time of the request.
    pub begun: Time,
    /// The time of the response.
    pub ended: Time,
}

/// Returns whether `key` has the prefix of `query` and is within its bounds.
pub fn is_in_range(query: &KeyQuery, key: &Key) -> bool {
    let key = key.as_bytes();
    key.starts_with(&query.prefix) && *key >= *query.from && (query.end.is_empty() || *key < *query.end)
}

/// Checks an ascending page. Each listed key must have been written, and each omitted key is checked like a strict read
/// that returned no value. A search for one write's value is checked like a read that returned all other writes.
pub fn check_listing(oracle: &Oracle, keys: &[Key], listed: &ObservedPage<'_>) -> Vec<Violation> {
    let ObservedPage { query, page, reads, zone, begun, ended } = *listed;
    let mut violations = Vec::new();
    let reached = |key: &Key| match &page.reach {
        PageEnd::Through(last) => key.as_bytes() <= &**last,
        PageEnd::End => true,
    };
    let wrong =
        page.keys.iter().any(|key| !is_in_range(query, key) || !reached(key)) || !page.keys.is_sorted_by(|a, b| a < b);
    if wrong || page.keys.len() > query.limit {
        violations.push(Violation::new(Property::ListingOrder, format!("the page {page:?} does not match {query:?}")));
    }
    if page.keys.iter().any(|key| !keys.contains(key)) {
        violations
            .push(Violation::new(Property::Integrity, format!("a page contains a key that no client uses: {page:?}")));
    }
    let may_be = |id: &WriteId| {
        let write = oracle.write(*id);
        write.kind == WriteKind::Put && write.status != WriteStatus::NotWritten && write.invoked <= ended
    };
    let filter_write = query.filter.as_ref().and_then(|filter| write_of(filter.value.as_ref()?));
    for (number, key) in keys.iter().enumerate() {
        if page.keys.contains(key) {
            if !oracle.of_key(number).iter().any(may_be) {
                violations.push(Violation::new(
                    Property::Integrity,
                    format!("key {number} is listed, but no put can have created it"),
                ));
            }
        } else if is_in_range(query, key) && reached(key) {
            let is_other = |id: &WriteId| filter_write.is_some_and(|filter_write| filter_write != *id) && may_be(id);
            let writes: WriteSet = oracle.of_key(number).iter().copied().filter(is_other).collect();
            let observed = ObservedRead { key: number, writes, reads, zone, strict: true, begun, ended };
            violations.extend(check_stale(oracle, &observed));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::{Seen, value_of};
    use dunlin_model::filter::Filter;

    fn key(text: &'static str) -> Key {
        Key::new(text).unwrap()
    }

    fn check(oracle: &Oracle, begun: u64, names: &[&'static str], reach: PageEnd) -> usize {
        let query = KeyQuery { prefix: "k".into(), from: "k1".into(), limit: 2, ..KeyQuery::default() };
        let page = KeyPage { keys: names.iter().map(|name| key(name)).collect(), reach, ..KeyPage::default() };
        let listed = ObservedPage {
            zone: None,
            query: &query,
            page: &page,
            reads: 2,
            begun: Time(begun),
            ended: Time(begun + 1),
        };
        check_listing(oracle, &[key("k1"), key("k2")], &listed).len()
    }

    #[test]
    fn page_that_omits_an_acknowledged_key_is_reported() {
        let mut oracle = Oracle::new(2, 3);
        let put = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        assert_eq!(check(&oracle, 9, &["k1"], PageEnd::End), 0);
        assert_eq!(check(&oracle, 9, &[], PageEnd::End), 1);
        assert_eq!(check(&oracle, 9, &[], PageEnd::at(b"k0")), 0, "the page ends before the key");
        assert_eq!(check(&oracle, 0, &[], PageEnd::End), 0, "the put was not acknowledged yet");
        acknowledged(&mut oracle, 20, WriteKind::Delete, Seen::Exactly(set(&[put])));
        assert_eq!(check(&oracle, 30, &[], PageEnd::End), 0);
    }

    #[test]
    fn search_may_omit_a_key_only_if_the_value_was_superseded() {
        let mut oracle = Oracle::new(1, 3);
        let old = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let new = acknowledged(&mut oracle, 2, WriteKind::Put, Seen::Exactly(set(&[old])));
        let violations = |filter_write| {
            let filter = Filter { value: Some(value_of(filter_write, 0)), conditions: Vec::new() };
            let query = KeyQuery { limit: 1, filter: Some(filter.into()), ..KeyQuery::default() };
            let page = KeyPage { keys: Vec::new(), reach: PageEnd::End, ..KeyPage::default() };
            let listed =
                ObservedPage { zone: None, query: &query, page: &page, reads: 2, begun: Time(9), ended: Time(10) };
            check_listing(&oracle, &[key("k1")], &listed).len()
        };
        assert_eq!([old, new].map(violations), [0, 1]);
    }

    #[test]
    fn page_with_unwritten_or_unsorted_keys_is_reported() {
        let mut oracle = Oracle::new(2, 3);
        acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        assert_eq!(check(&oracle, 9, &["k1", "k2"], PageEnd::End), 1);
        assert_eq!(check(&oracle, 9, &["k1", "kx"], PageEnd::End), 1);
        assert_eq!(check(&oracle, 9, &["k1", "k1"], PageEnd::End), 1);
        assert_eq!(check(&oracle, 9, &["k1"], PageEnd::at(b"k0")), 1);
    }
}
