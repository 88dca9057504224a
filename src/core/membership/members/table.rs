//! The member table, optimized for lookups and cheap snapshots.

use super::fingerprints::Fingerprints;
use super::member::{MAX_MEMBERS, Member};
use dunlin_model::base::NodeId;
use std::sync::Arc;

/// Records per copy-on-write page (768 bytes).
const PAGE: usize = 32;

/// One record per member. Members are never removed.
///
/// Clones share pages of records until one is modified, so a snapshot costs one pointer per page, and simulated nodes
/// with equal tables share their memory.
#[derive(Debug, Clone, Default)]
pub struct MemberTable {
    /// Each node with the index of its record, sorted by node. Shared between clones until a member is added.
    index: Arc<Vec<(NodeId, usize)>>,
    /// The records in insertion order. Every page except the last is full.
    pages: Vec<Arc<[Member]>>,
    fingerprints: Fingerprints,
}

impl MemberTable {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns a member's record.
    pub fn get(&self, node: &NodeId) -> Option<&Member> {
        self.find(*node).ok().and_then(|slot| self.at(slot))
    }

    /// Returns all nodes with their records, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.index.iter().filter_map(|(node, slot)| Some((node, self.at(*slot)?)))
    }

    /// Returns all records, sorted by id.
    pub fn values(&self) -> impl Iterator<Item = &Member> {
        self.iter().map(|(_, member)| member)
    }

    pub(crate) fn fingerprints(&self) -> &Fingerprints {
        &self.fingerprints
    }

    /// Stores a record and returns the previous one.
    pub(crate) fn insert(&mut self, member: Member) -> Option<Member> {
        self.fingerprints.toggle(&member);
        let before = match self.find(member.node()) {
            Ok(slot) => self.replace(slot, member),
            Err(position) => {
                let slot = self.index.len();
                Arc::make_mut(&mut self.index).insert(position, (member.node(), slot));
                self.append(member);
                None
            }
        };
        if let Some(before) = &before {
            self.fingerprints.toggle(before);
        }
        before
    }

    /// Returns the index of a node's record, or else the node's insertion point in the sorted index.
    fn find(&self, node: NodeId) -> Result<usize, usize> {
        let position = self.index.binary_search_by_key(&node, |(node, _)| *node)?;
        self.index.get(position).map(|(_, slot)| *slot).ok_or(position)
    }

    fn at(&self, slot: usize) -> Option<&Member> {
        self.pages.get(slot / PAGE)?.get(slot % PAGE)
    }

    fn replace(&mut self, slot: usize, member: Member) -> Option<Member> {
        let page = Arc::make_mut(self.pages.get_mut(slot / PAGE)?);
        page.get_mut(slot % PAGE).map(|stored| std::mem::replace(stored, member))
    }

    fn append(&mut self, member: Member) {
        match self.pages.last_mut().filter(|page| page.len() < PAGE) {
            Some(page) => *page = page.iter().cloned().chain([member]).collect(),
            None => self.pages.push(Arc::from([member])),
        }
    }
}

/// A later record of a node replaces an earlier one. Nodes beyond [`MAX_MEMBERS`] are ignored.
impl FromIterator<Member> for MemberTable {
    fn from_iter<I: IntoIterator<Item = Member>>(members: I) -> Self {
        let mut table = Self::default();
        for member in members {
            if table.len() < MAX_MEMBERS || table.find(member.node()).is_ok() {
                table.insert(member);
            }
        }
        table
    }
}

/// Equality ignores the insertion order.
impl PartialEq for MemberTable {
    fn eq(&self, other: &Self) -> bool {
        self.values().eq(other.values())
    }
}

impl Eq for MemberTable {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MemberState;
    use crate::membership::tests::identity;

    fn alive(node: u64) -> Member {
        Member { identity: identity(node).into(), incarnation: 1, state: MemberState::Alive }
    }

    #[test]
    fn members_are_sorted_by_id() {
        let numbers = [70, 3, 9, 41, 40, 1].into_iter().chain(100..200).chain(10..40);
        let table: MemberTable = numbers.clone().map(alive).collect();
        assert!(table.values().map(Member::node).is_sorted());
        assert_eq!(table.values().count(), table.len());
        assert!(numbers.clone().all(|node| table.get(&NodeId(node)) == Some(&alive(node))));
        assert_eq!(table.get(&NodeId(2)), None);
        let sorted: MemberTable =
            (0..300).filter(|node| numbers.clone().any(|number| number == *node)).map(alive).collect();
        assert_eq!((sorted.fingerprints(), &sorted), (table.fingerprints(), &table));
    }

    #[test]
    fn clone_is_a_snapshot_that_shares_unchanged_pages() {
        let before: MemberTable = (0..3 * PAGE as u64).map(alive).collect();
        let mut after = before.clone();
        let down = alive(1).with_state(MemberState::Down);
        assert_eq!(after.insert(down.clone()), Some(alive(1)));
        assert_eq!((before.get(&NodeId(1)), after.get(&NodeId(1))), (Some(&alive(1)), Some(&down)));
        let shared = before.pages.iter().zip(&after.pages).filter(|(a, b)| Arc::ptr_eq(a, b)).count();
        assert_eq!((shared, Arc::ptr_eq(&before.index, &after.index)), (2, true));
        assert_ne!(before.fingerprints(), after.fingerprints());
        assert_eq!(after.insert(alive(999)), None);
        assert_eq!((before.len() + 1, before.get(&NodeId(999))), (after.len(), None));
    }

    #[test]
    fn full_table_ignores_new_members_but_updates_known_ones() {
        let limit = MAX_MEMBERS as u64;
        let down = alive(7).with_state(MemberState::Down);
        let table: MemberTable = (0..limit + 5).map(alive).chain([down.clone()]).collect();
        assert_eq!((table.len(), table.get(&NodeId(7))), (MAX_MEMBERS, Some(&down)));
    }
}
