//! The cluster's policies as others have them.

use super::Target;
use super::messages::documents;
use super::pieces::{joined, pieces};
use dunlin::policy::Policies;

/// Two documents merge to the same in either order, and merging again changes nothing; the result can be sent on.
pub const POLICIES: Target = Target { name: "policies", check: judge, seeds };

fn judge(bytes: &[u8]) {
    // A node's own document is one that was merged: marks of removed entries that are too old are gone from it.
    let taken = |bytes: &[u8]| rmp_serde::from_slice(bytes).ok().map(|theirs| merged(&Policies::default(), &theirs));
    let documents: Vec<Policies> = pieces(bytes).into_iter().take(4).filter_map(taken).collect();
    for one in &documents {
        assert_eq!(merged(one, one), *one, "merged with itself");
        for other in &documents {
            let both = merged(one, other);
            assert_eq!(both, merged(other, one), "in the other order");
            assert_eq!(both, merged(&both, other), "once more");
            let sent = rmp_serde::to_vec(&both).unwrap();
            assert_eq!(rmp_serde::from_slice::<Policies>(&sent).ok(), Some(both), "sent on");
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
