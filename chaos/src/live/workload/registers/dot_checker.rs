//! Register checker that uses dots and causal contexts.
//!
//! The value checker must assume that a plain write superseded every value it could have seen. The context in the
//! write's response shows exactly which values it superseded. A register must pass both checkers.

use super::register::{Read, Register, Supersedes, WriteStatus};
use super::value_checker::visible_writes;
use dunlin_sim::WriteId;
use std::collections::BTreeMap;
use std::fmt;

/// A violated guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// One value has two dots (forward-once rule).
    TwoDots(WriteId),
    /// A read returned the first write, although it must see the second, whose context covers the first.
    Resurrected(WriteId, WriteId),
    /// A read did not return this write, although it must see it and no context covers it.
    Lost(WriteId),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::TwoDots(write) => write!(f, "{write:?} has two dots"),
            Violation::Resurrected(write, by) => {
                write!(f, "no resurrection: {write:?} was returned although the context of {by:?} covers it")
            }
            Violation::Lost(write) => {
                write!(f, "no lost updates: {write:?} was acknowledged and is missing, and no context covers it")
            }
        }
    }
}

/// Returns all violations in a register's history that involve writes with known dots.
pub(super) fn check(register: &Register) -> Vec<Violation> {
    let dots = &register.lineage.dots;
    let twice = dots.iter().filter(|(_, dots)| dots.len() > 1).map(|(id, _)| Violation::TwoDots(*id));
    let mut wrong: Vec<Violation> = twice.collect();
    let replaced_at: BTreeMap<WriteId, u64> = dots.keys().map(|id| (*id, first_replaced(register, *id))).collect();
    for read in &register.reads {
        wrong.extend(read.shown.iter().filter_map(|id| resurrected(register, read, *id)));
        let is_due = |id: &WriteId| replaced_at.get(id).is_some_and(|at| *at > read.ended);
        wrong.extend(
            visible_writes(register, read).filter(|id| !read.shown.contains(id)).filter(is_due).map(Violation::Lost),
        );
    }
    wrong
}

fn resurrected(register: &Register, read: &Read, id: WriteId) -> Option<Violation> {
    let mut others = visible_writes(register, read).filter(|by| *by != id);
    others.find(|by| register.lineage.supersedes(*by, id) == Some(true)).map(|by| Violation::Resurrected(id, by))
}

/// Returns when the first write that may have superseded `id` was sent, or `u64::MAX` if there is none.
fn first_replaced(register: &Register, id: WriteId) -> u64 {
    let may_have = |by: &WriteId| {
        register.write(*by).status != WriteStatus::NotWritten
            && (register.lineage.supersedes(*by, id).unwrap_or(true) || supersedes_winner(register, *by, id))
    };
    let first = register.sent(0, u64::MAX).filter(|by| *by != id).find(may_have);
    first.map_or(u64::MAX, |by| register.write(by).began)
}

/// Returns whether `by` has the context of a plain put that may have overwritten the plain put `loser` (race rule).
fn supersedes_winner(register: &Register, by: WriteId, loser: WriteId) -> bool {
    let Supersedes::Exactly(shown) = &register.write(by).supersedes else { return false };
    let is_plain = |id| register.write(id).supersedes == Supersedes::Anything;
    let has_raced = |winner| {
        let is_earlier =
            matches!(register.write(winner).status, WriteStatus::Acknowledged(at) if at < register.write(loser).began);
        !is_earlier && register.lineage.supersedes(loser, winner) != Some(true)
    };
    is_plain(loser) && shown.iter().any(|winner| is_plain(*winner) && has_raced(*winner))
}

#[cfg(test)]
mod tests {
    use super::super::lineage::Lineage;
    use super::super::register::{Kind, Quorum, Write};
    use super::super::{Disks, value_checker::check as check_values};
    use super::*;
    use dunlin_model::causal::{Actor, Dot};

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    /// Builds a history of two plain puts with dots 1 and 2 and then a read. `end` and `covered` describe the second
    /// put.
    fn two(end: WriteStatus, covered: Option<&[u64]>, shown: &[u32]) -> Register {
        let put = |began, end| Write {
            kind: Kind::Put,
            supersedes: Supersedes::Anything,
            quorum: Quorum::Strict,
            began,
            status: end,
        };
        let dots = [0, 1].map(|id| (WriteId(id), [dot(u64::from(id) + 1)].into())).into();
        let second = covered.map(|covered| (WriteId(1), covered.iter().copied().map(dot).collect()));
        let contexts = [(WriteId(0), dot(1).into())].into_iter().chain(second).collect();
        let shown = shown.iter().copied().map(WriteId).collect();
        let reads = vec![Read { quorum: Quorum::All, began: 30, ended: 31, shown }];
        Register {
            writes: vec![put(10, WriteStatus::Acknowledged(15)), put(20, end)],
            reads,
            lineage: Lineage { dots, contexts },
        }
    }

    #[test]
    fn value_not_covered_by_plain_write_must_not_be_lost() {
        assert_eq!(check(&two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[1])), []);
        assert_eq!(check(&two(WriteStatus::Unknown, None, &[1])), [], "a write in doubt may have covered any value");
        assert_eq!(check(&two(WriteStatus::NotWritten, None, &[])), [Violation::Lost(WriteId(0))]);
        let lost = two(WriteStatus::Acknowledged(25), Some(&[2]), &[1]);
        assert_eq!((check(&lost), check_values(&lost, Disks::Intact)), (vec![Violation::Lost(WriteId(0))], vec![]));
    }

    #[test]
    fn value_covered_by_plain_write_must_not_be_returned() {
        assert_eq!(check(&two(WriteStatus::Acknowledged(25), Some(&[2]), &[0, 1])), []);
        let back = two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[0, 1]);
        assert_eq!(check(&back), [Violation::Resurrected(WriteId(0), WriteId(1))]);
        assert_eq!(check_values(&back, Disks::Intact), []);
    }

    #[test]
    fn context_of_a_plain_write_may_supersede_only_the_plain_writes_that_it_can_have_overwritten() {
        let deleted = |winner: u32| {
            let mut register = two(WriteStatus::Acknowledged(25), Some(&[2]), &[]);
            let supersedes = Supersedes::Exactly(vec![WriteId(winner)]);
            register.writes.push(Write { kind: Kind::Delete, supersedes, began: 26, ..register.writes[1].clone() });
            register.lineage.contexts.insert(WriteId(2), dot(u64::from(winner) + 1).into());
            check(&register)
        };
        assert_eq!(deleted(1), []);
        assert_eq!(deleted(0), [Violation::Lost(WriteId(1))]);
    }

    #[test]
    fn value_with_two_dots_is_a_violation() {
        let mut register = two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[1]);
        register.lineage.dots.entry(WriteId(1)).or_default().insert(dot(3));
        assert_eq!(check(&register), [Violation::TwoDots(WriteId(1))]);
    }
}
