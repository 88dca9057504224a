//! What a namespace makes of a request.

use super::conditions::WriteConditions;
use super::parameters::Choice;
use super::problem::{Code, Problem};
use super::state::HttpState;
use super::write::WriteKind;
use crate::base::Key;
use crate::causal::DotSet;
use crate::policy::{BlindWrites, Conflicts, Namespace};
use crate::replication::Condition;

impl HttpState {
    /// What holds for a key.
    pub(super) fn namespace(&self, key: &Key) -> Namespace {
        self.access.authenticator.rules().namespaces.longest_match(key.as_bytes()).copied().unwrap_or_default()
    }
}

/// Where the newest counts, a reader who asks for nothing particular gets that one.
pub(super) fn choice<'a>(asked: Choice<'a>, namespace: &Namespace) -> Choice<'a> {
    match (asked, namespace.conflicts) {
        (Choice::All, Some(Conflicts::Newest)) => Choice::Newest,
        (asked, _) => asked,
    }
}

/// What a write supersedes, and whether it may.
pub(super) fn conditions(
    given: WriteConditions,
    kind: WriteKind,
    namespace: &Namespace,
) -> Result<WriteConditions, Problem> {
    let is_blind = given.seen.is_none() && given.condition == Condition::Always;
    match (is_blind, namespace.blind_writes.unwrap_or_default(), kind) {
        (true, BlindWrites::Reject, _) => Err(blind("here every write says what it has seen")),
        (true, BlindWrites::Sibling, WriteKind::Delete) => {
            Err(blind("here a write supersedes only what it has seen: this one would delete nothing"))
        }
        (true, BlindWrites::Sibling, WriteKind::Put) => Ok(WriteConditions { seen: Some(DotSet::EMPTY), ..given }),
        // The one written last is to be the newest: it stands alone, whatever its writer had seen.
        _ if namespace.conflicts == Some(Conflicts::Newest) => Ok(WriteConditions { seen: None, ..given }),
        _ => Ok(given),
    }
}

fn blind(why: &str) -> Problem {
    let how = "send the Dunlin-Context of a read, or If-Match, or for a new key If-None-Match: *";
    Problem::new(Code::PreconditionRequired, format!("{why}; {how}")).with("in_doubt", false).with("retryable", false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(seen: Option<DotSet>, condition: Condition) -> WriteConditions {
        WriteConditions { seen, condition }
    }

    fn seen(namespace: &Namespace, given: WriteConditions, kind: WriteKind) -> Result<Option<DotSet>, Code> {
        conditions(given, kind, namespace).map(|conditions| conditions.seen).map_err(|problem| problem.code)
    }

    #[test]
    fn a_blind_write_is_what_its_namespace_makes_of_it() {
        let of = |blind_writes| Namespace { blind_writes: Some(blind_writes), ..Namespace::default() };
        let blind = || given(None, Condition::Always);
        let (put, delete, refused) = (WriteKind::Put, WriteKind::Delete, Err(Code::PreconditionRequired));
        assert_eq!(seen(&of(BlindWrites::Overwrite), blind(), put), Ok(None));
        assert_eq!(seen(&of(BlindWrites::Sibling), blind(), put), Ok(Some(DotSet::EMPTY)));
        assert_eq!(seen(&of(BlindWrites::Sibling), blind(), delete), refused);
        assert_eq!(seen(&of(BlindWrites::Reject), blind(), put), refused);
        assert_eq!(seen(&of(BlindWrites::Reject), blind(), delete), refused);
        for sees in [given(Some(DotSet::EMPTY), Condition::Always), given(None, Condition::Absent)] {
            let expected = Ok(sees.seen.clone());
            assert_eq!(seen(&of(BlindWrites::Reject), sees, put), expected);
        }
    }

    #[test]
    fn where_the_newest_counts_a_write_supersedes_all_and_a_reader_gets_one() {
        let newest = Namespace { conflicts: Some(Conflicts::Newest), ..Namespace::default() };
        assert_eq!(seen(&newest, given(Some(DotSet::EMPTY), Condition::Always), WriteKind::Put), Ok(None));
        assert_eq!(choice(Choice::All, &newest), Choice::Newest);
        assert_eq!(choice(Choice::One("x"), &newest), Choice::One("x"));
        assert_eq!(choice(Choice::All, &Namespace::default()), Choice::All);
    }
}
