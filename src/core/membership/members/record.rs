//! Member records as sent on the wire.

use super::identity::Identity;
use super::member::{MAX_INCARNATION, Member, MemberState};
use dunlin_model::base::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Upper bound on the size of an encoded record, in bytes.
pub(crate) const MAX_RECORD_BYTES: usize = 520;

/// A gossiped member record. If the identity is unchanged it is replaced by its hash, which saves about 80% of the
/// bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) subject: Subject,
    pub(crate) incarnation: u64,
    pub(crate) state: MemberState,
    /// For a suspect, the node whose probe failed. Records from different accusers confirm a suspicion.
    pub(crate) accuser: Option<NodeId>,
}

/// The member that a record describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subject {
    /// The complete identity.
    #[serde(rename = "w")]
    Full(Arc<Identity>),
    /// The node id and the hash of its identity. Usable only by receivers that have that identity.
    #[serde(rename = "b")]
    Brief(NodeId, u64),
}

impl Record {
    pub(crate) fn full(member: &Member, accuser: Option<NodeId>) -> Self {
        Self::of(Subject::Full(Arc::clone(&member.identity)), member, accuser)
    }

    pub(crate) fn brief(member: &Member, accuser: Option<NodeId>) -> Self {
        Self::of(Subject::Brief(member.node(), hash_of(&member.identity)), member, accuser)
    }

    fn of(subject: Subject, member: &Member, accuser: Option<NodeId>) -> Self {
        let accuser = if member.state == MemberState::Suspect { accuser } else { None };
        Self { subject, incarnation: member.incarnation, state: member.state, accuser }
    }

    pub(crate) fn node(&self) -> NodeId {
        match &self.subject {
            Subject::Full(identity) => identity.node,
            Subject::Brief(node, _) => *node,
        }
    }

    /// Returns whether this is a brief record that is no newer than `stored`.
    pub(crate) fn repeats(&self, stored: &Member) -> bool {
        let is_newer = (self.incarnation, self.state) > (stored.incarnation, stored.state);
        !is_newer && matches!(self.subject, Subject::Brief(..))
    }

    /// Expands the record, using the identity in `stored` if it is brief. Returns `None` if that identity is missing or
    /// different. The hash is compared only if the record is newer.
    pub(crate) fn resolve(&self, stored: Option<&Member>) -> Option<Member> {
        let identity = match &self.subject {
            Subject::Full(identity) => Arc::clone(identity),
            Subject::Brief(_, hash) => {
                let stored = stored?;
                if !self.repeats(stored) && *hash != hash_of(&stored.identity) {
                    return None;
                }
                Arc::clone(&stored.identity)
            }
        };
        Some(Member { identity, incarnation: self.incarnation, state: self.state })
    }

    /// Returns whether the record is within all limits and, if it is full, belongs to `cluster`.
    pub(crate) fn is_valid(&self, cluster: ClusterId) -> bool {
        let described = match &self.subject {
            Subject::Full(identity) => identity.cluster == cluster && identity.check().is_ok(),
            Subject::Brief(..) => true,
        };
        described && self.incarnation < MAX_INCARNATION
    }
}

fn hash_of(identity: &Identity) -> u64 {
    xxh3_64(&encode_one(identity))
}

/// Encodes a value as MessagePack, with structs as arrays.
pub(crate) fn encode_one<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(MAX_RECORD_BYTES);
    encode_into(&mut bytes, value);
    bytes
}

pub(crate) fn encode_into<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    let written = rmp_serde::encode::write(bytes, value);
    written.expect("encoding into a Vec cannot fail for these types");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::identity;

    fn stored() -> Member {
        Member { identity: identity(1).into(), incarnation: 5, state: MemberState::Alive }
    }

    /// Otherwise a new incarnation could be combined with an old address.
    #[test]
    fn brief_record_resolves_only_with_the_matching_identity() {
        let moved =
            Member { identity: Identity { zone: "b".into(), ..identity(1) }.into(), incarnation: 6, ..stored() };
        let raised = Member { incarnation: 6, ..stored() };
        assert_eq!(Record::brief(&raised, None).resolve(Some(&stored())), Some(raised.clone()));
        assert_eq!(Record::brief(&moved, None).resolve(Some(&stored())), None);
        assert_eq!(Record::brief(&raised, None).resolve(None), None);
        assert_eq!(Record::full(&moved, None).resolve(Some(&stored())), Some(moved));
    }

    /// A full record is never a repetition, because it may carry another identity.
    #[test]
    fn only_a_brief_record_that_is_not_newer_is_a_repetition() {
        let suspect = stored().with_state(MemberState::Suspect);
        assert!(Record::brief(&stored(), None).repeats(&stored()));
        assert!(Record::brief(&stored(), None).repeats(&suspect));
        assert!(!Record::brief(&suspect, None).repeats(&stored()));
        assert!(!Record::full(&stored(), None).repeats(&stored()));
    }

    #[test]
    fn only_a_suspect_record_has_an_accuser() {
        let suspect = stored().with_state(MemberState::Suspect);
        assert_eq!(Record::brief(&suspect, Some(NodeId(2))).accuser, Some(NodeId(2)));
        assert_eq!(Record::brief(&stored(), Some(NodeId(2))).accuser, None);
    }
}
