//! Fuzz target for policy documents received from peers.

use super::Target;
use crate::support::messages::documents;
use crate::support::pieces::{joined, pieces};
use dunlin_model::policy::Policies;

/// Checks that merging documents is commutative and idempotent, and that the result round-trips through serialization.
pub const POLICIES: Target = Target { name: "policies", check, seeds };

fn check(bytes: &[u8]) {
    // Merge into an empty document first, as a node would. This drops expired tombstones.
    let taken = |bytes: &[u8]| rmp_serde::from_slice(bytes).ok().map(|theirs| merged(&Policies::default(), &theirs));
    let documents: Vec<Policies> = pieces(bytes).into_iter().take(4).filter_map(taken).collect();
    for one in &documents {
        assert_eq!(merged(one, one), *one, "merging a document with itself changed it");
        for other in &documents {
            let both = merged(one, other);
            assert_eq!(both, merged(other, one), "the merge is not commutative");
            assert_eq!(both, merged(&both, other), "the merge is not idempotent");
            let sent = rmp_serde::to_vec(&both).unwrap();
            assert_eq!(
                rmp_serde::from_slice::<Policies>(&sent).ok(),
                Some(both),
                "the merged document does not round-trip"
            );
        }
    }
}

fn merged(one: &Policies, other: &Policies) -> Policies {
    let mut merged = one.clone();
    merged.merge(other);
    merged
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let both: Vec<Vec<u8>> = documents().iter().map(|document| rmp_serde::to_vec(document).unwrap()).collect();
    vec![("one".into(), both[1].clone()), ("both".into(), joined(&both))]
}
