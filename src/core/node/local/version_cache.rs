//! What is known without a look at the disk: which version a key has that was written lately, and not its value.

use crate::base::{HybridTime, Key};
use crate::causal::{Content, Dot, DotSet, Object, Version};
use crate::store::RecordLocation;
use smallvec::SmallVec;
use std::hint::black_box;
use std::sync::Arc;

/// Most keys of one partition: 64 bytes each, so 8 MiB for a node with 1,024 partitions. Beyond it the one that came first
/// makes room, and its key costs a read again.
const MAX_HEADS: usize = 128;

/// So many tags are a line of the processor's cache, and are compared in a few instructions.
const TAGS_AT_ONCE: usize = 32;

/// A write need not read what it supersedes, and a replica that has what the asker has need not read it either.
///
/// A head is found by its key, and counts only while the index names its record's place for the key: what lies at a place
/// never changes. So nothing has to be forgotten when a key changes.
#[derive(Debug, Default)]
pub(super) struct Heads {
    /// The low bits of each key's hash, apart and in place: a search passes over all of them, and seldom finds them in the
    /// processor's cache.
    tags: SmallVec<[u16; MAX_HEADS]>,
    heads: Vec<Head>,
    /// The next to make room.
    oldest: usize,
}

/// A key with one live version.
#[derive(Debug, Clone)]
pub(super) struct Head {
    pub(super) key: Key,
    /// Its record's.
    pub(super) place: RecordLocation,
    pub(super) dot: Dot,
    pub(super) written_at: HybridTime,
}

/// What stands for the value of a head. The same memory serves again and again: such an object does not outlive its step.
#[derive(Debug)]
pub(super) struct Blank(Arc<Content>);

impl Heads {
    /// What was remembered of this key, whose hash is given.
    pub(super) fn of(&self, key: &Key, hash: u64) -> Option<&Head> {
        self.heads.get(self.find(key, hash)?)
    }

    /// Remembers a key's newest record.
    pub(super) fn remember(&mut self, hash: u64, head: Head) {
        let known = self.find(&head.key, hash);
        if known.is_none() && self.heads.len() < MAX_HEADS {
            self.tags.push(hash as u16);
            return self.heads.push(head);
        }
        let at = known.unwrap_or_else(|| {
            self.oldest = (self.oldest + 1) % MAX_HEADS;
            self.oldest
        });
        if let (Some(tag), Some(place)) = (self.tags.get_mut(at), self.heads.get_mut(at)) {
            (*tag, *place) = (hash as u16, head);
        }
    }

    /// Keeps no more than so many.
    pub(super) fn keep(&mut self, most: usize) {
        self.tags.truncate(most);
        self.heads.truncate(most);
    }

    /// Fetches the tags into the processor's cache.
    pub(super) fn prefetch(&self) {
        black_box(self.tags.iter().step_by(TAGS_AT_ONCE).fold(0, |all, tag| all | tag));
    }

    /// Fetches the head that a key of this hash is likely to have.
    pub(super) fn prefetch_key(&self, hash: u64) {
        let head = self.tagged(hash).next().and_then(|at| self.heads.get(at));
        black_box(head.map(|head| (head.place, head.written_at)));
    }

    fn find(&self, key: &Key, hash: u64) -> Option<usize> {
        self.tagged(hash).find(|at| self.heads.get(*at).is_some_and(|head| head.key == *key))
    }

    /// Where the tag of this hash is.
    fn tagged(&self, hash: u64) -> impl Iterator<Item = usize> {
        let tag = hash as u16;
        let rows = self.tags.chunks(TAGS_AT_ONCE).zip((0..).step_by(TAGS_AT_ONCE));
        let rows = rows.filter(move |(row, _)| row.contains(&tag));
        rows.flat_map(move |(row, first)| (first..).zip(row).filter(move |(_, own)| **own == tag).map(|(at, _)| at))
    }
}

impl Blank {
    /// The key's object with nothing for a value: good for deciding and for outlines, never to be stored or shown.
    pub(super) fn object_of(&mut self, head: &Head, leftover: DotSet) -> Object {
        Arc::make_mut(&mut self.0).written_at = head.written_at;
        Object { versions: [Version { dot: head.dot, content: Arc::clone(&self.0) }].into(), residual: leftover }
    }
}

impl Default for Blank {
    fn default() -> Self {
        let (value, content_type, metadata, written_at) = Default::default();
        Blank(Arc::new(Content { value, content_type, metadata, written_at, expires_at: None }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causal::Actor;

    fn head(number: u64) -> Head {
        Head {
            key: Key::new(number.to_be_bytes()).unwrap(),
            place: RecordLocation { segment: 1, offset: number as u32 * 8, length: 8 },
            dot: Dot { actor: Actor(1), counter: number },
            written_at: HybridTime(number),
        }
    }

    #[test]
    fn the_newest_of_a_key_is_found_and_the_first_of_too_many_makes_room() {
        assert_eq!(size_of::<Head>(), 64);
        let mut heads = Heads::default();
        // All under one tag: keys decide.
        let found = |heads: &Heads, number| heads.of(&head(number).key, 7).map(|head| head.dot.counter);
        for number in 0..MAX_HEADS as u64 {
            heads.remember(7, head(number));
        }
        heads.remember(7, Head { key: head(3).key, ..head(1000) });
        assert_eq!((found(&heads, 3), found(&heads, 4), heads.heads.len()), (Some(1000), Some(4), MAX_HEADS));
        for number in 0..MAX_HEADS as u64 {
            heads.remember(7, head(5000 + number));
        }
        assert!((0..MAX_HEADS as u64).all(|number| found(&heads, number).is_none()));
        assert!((0..MAX_HEADS as u64).all(|number| found(&heads, 5000 + number) == Some(5000 + number)));
        assert_eq!((heads.heads.len(), heads.tags.len()), (MAX_HEADS, MAX_HEADS));
    }
}
