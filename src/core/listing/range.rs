//! The position of a listing. No other file of this module compares keys.

use bytes::Bytes;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use std::collections::BTreeSet;

/// The keys that a listing has not examined yet, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    prefix: Bytes,
    /// The inclusive lower bound.
    from: Bytes,
}

/// Returns the smallest byte string that sorts after `key`.
pub fn successor(key: &Key) -> Bytes {
    [key.as_bytes(), &[0]].concat().into()
}

impl KeyRange {
    /// Creates the range of the keys that have `prefix` and do not sort before `from`. Both may be empty.
    pub fn new(prefix: Bytes, from: Bytes) -> KeyRange {
        KeyRange { prefix, from }
    }

    /// Returns the prefix of all keys in the range.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the query for the first `limit` keys.
    pub(super) fn query(&self, limit: usize) -> KeyQuery {
        KeyQuery { prefix: self.prefix.clone(), from: self.from.clone(), limit, ..KeyQuery::default() }
    }

    /// Removes all keys up to and including `key`.
    pub(super) fn advance_past(&mut self, key: &Key) {
        self.from = successor(key);
    }

    /// Returns whether keys with `prefix` may be in the range.
    pub(super) fn overlaps(&self, prefix: &KeyPrefix) -> bool {
        self.start().starts_with(prefix.as_bytes())
            || (self.starts_before(prefix) && prefix.as_bytes().starts_with(&self.prefix))
    }

    /// Returns whether the range starts before all keys with `prefix`.
    pub(super) fn starts_before(&self, prefix: &KeyPrefix) -> bool {
        self.start() < prefix.as_bytes()
    }

    /// Returns whether all keys of the range have one of `prefixes`.
    pub(super) fn is_within(&self, prefixes: &[KeyPrefix]) -> bool {
        prefixes.iter().any(|prefix| self.prefix.starts_with(prefix.as_bytes()))
    }

    /// Returns up to `limit` keys of two first pages of this range, as far as both cover it. The entry hashes are those
    /// of `page`.
    pub(super) fn combine(&self, mut page: KeyPage, other: KeyPage, limit: usize) -> KeyPage {
        if let PageEnd::Through(last) = other.reach
            && page.reach.through().is_none_or(|own| *own > last)
        {
            page.keys.retain(|key| *key <= last);
            page.reach = PageEnd::Through(last);
        }
        self.merge(page, &other.keys.into_iter().collect(), limit)
    }

    /// Adds the keys of `more` that `page`, the first page of this range, covers. Then shortens it to `limit` keys.
    pub(super) fn merge(&self, mut page: KeyPage, more: &BTreeSet<Key>, limit: usize) -> KeyPage {
        for key in more {
            if page.reach.through().is_some_and(|last| key > last) {
                break;
            }
            if key.as_bytes() >= self.start() {
                page.keys.push(key.clone());
            }
        }
        page.keys.sort();
        page.keys.dedup();
        if page.keys.len() > limit {
            page.keys.truncate(limit);
            if let Some(last) = page.keys.last() {
                page.reach = PageEnd::Through(last.clone());
            }
        }
        page
    }

    fn start(&self) -> &[u8] {
        self.from.as_ref().max(self.prefix.as_ref())
    }
}

/// Returns whether `page` ends before all keys with `prefix`.
pub(super) fn ends_before(page: &KeyPage, prefix: &KeyPrefix) -> bool {
    page.reach.through().is_some_and(|last| last.as_bytes() < prefix.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &str) -> Vec<Key> {
        names.chars().map(|name| Key::new(name.to_string()).unwrap()).collect()
    }

    #[test]
    fn only_prefixes_in_the_remaining_range_overlap() {
        let overlaps = |prefix: &'static str, from: &'static str| {
            KeyRange::new(prefix.into(), from.into()).overlaps(&KeyPrefix::new("st/"))
        };
        for (prefix, from) in
            [("", ""), ("", "a"), ("", "st/z"), ("s", ""), ("st/", ""), ("st/a", ""), ("st/a", "st/ab")]
        {
            assert!(overlaps(prefix, from), "{prefix:?} from {from:?}");
        }
        for (prefix, from) in [("", "st0"), ("a", ""), ("s", "su"), ("t", ""), ("sta", "")] {
            assert!(!overlaps(prefix, from), "{prefix:?} from {from:?}");
        }
    }

    #[test]
    fn merged_page_keeps_its_range_and_its_limit() {
        let page = |names, last| KeyPage {
            keys: keys(names),
            reach: keys(last).pop().map_or(PageEnd::End, PageEnd::Through),
            entry_hashes: Vec::new(),
        };
        let more = BTreeSet::from_iter(keys("0abcz"));
        let range = KeyRange::new("".into(), "a".into());
        assert_eq!(range.merge(page("bd", "e"), &more, 9), page("abcd", "e"));
        assert_eq!(range.merge(page("bd", ""), &more, 9), page("abcdz", ""));
        assert_eq!(range.merge(page("bd", ""), &more, 3), page("abc", "c"));
        assert_eq!(range.combine(page("bz", ""), page("ad", "e"), 9), page("abd", "e"));
        assert_eq!(range.combine(page("ad", "e"), page("bz", "z"), 9), page("abd", "e"));
    }
}
