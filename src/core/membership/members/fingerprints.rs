//! Per-bucket hashes of the member table, used to find where two tables differ.

use super::member::Member;
use super::record::{Record, encode_one};
use dunlin_model::base::NodeId;
use xxhash_rust::xxh3::xxh3_64;

/// Number of buckets. A full sync request is then about 512 bytes for any cluster size, and one bucket of the largest
/// cluster fits in one response.
pub(crate) const BUCKETS: usize = 64;

/// The XOR of the record hashes in each bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fingerprints([u64; BUCKETS]);

impl Default for Fingerprints {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

pub(crate) fn bucket_of(node: NodeId) -> usize {
    (node.0 % BUCKETS as u64) as usize
}

impl Fingerprints {
    /// Adds a record's hash, or removes it if it was added before.
    pub(crate) fn toggle(&mut self, member: &Member) {
        if let Some(bucket) = self.0.get_mut(bucket_of(member.node())) {
            *bucket ^= xxh3_64(&encode_one(&Record::full(member, None)));
        }
    }

    /// Returns the buckets whose fingerprints differ.
    pub(crate) fn differing(&self, other: &Fingerprints) -> Vec<usize> {
        let pairs = self.0.iter().zip(&other.0).enumerate();
        pairs.filter(|(_, (mine, theirs))| mine != theirs).map(|(bucket, _)| bucket).collect()
    }

    /// Encodes the fingerprints as little-endian integers.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|bucket| bucket.to_le_bytes()).collect()
    }

    /// Decodes fingerprints. Returns `None` if the length is wrong.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, rest) = bytes.as_chunks::<8>();
        let numbers: Vec<u64> = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
        numbers.try_into().ok().filter(|_| rest.is_empty()).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MemberState;
    use crate::membership::tests::identity;

    fn alive(node: u64) -> Member {
        Member { identity: identity(node).into(), incarnation: 1, state: MemberState::Alive }
    }

    #[test]
    fn fingerprints_ignore_order_and_differ_only_in_the_changed_bucket() {
        let (mut here, mut there) = (Fingerprints::default(), Fingerprints::default());
        (0..200).for_each(|node| here.toggle(&alive(node)));
        (0..200).rev().for_each(|node| there.toggle(&alive(node)));
        assert_eq!(here, there);
        there.toggle(&alive(70));
        there.toggle(&alive(70).with_state(MemberState::Down));
        assert_eq!(here.differing(&there), [70 % BUCKETS]);
        assert_eq!(Fingerprints::from_bytes(&there.to_bytes()), Some(there));
        assert_eq!(Fingerprints::from_bytes(&[0; 8 * BUCKETS + 1]), None);
    }
}
