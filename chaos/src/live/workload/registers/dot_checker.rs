//! The second judge of a register: by dots and contexts, which say what a write without token has superseded.
//!
//! The one of values must let pass whatever such a write may have seen. A register is sound only if both say so.

use super::register::{Read, Register, WriteStatus};
use super::value_checker::visible_writes;
use dunlin_sim::WriteId;
use std::collections::BTreeMap;
use std::fmt;

/// A broken promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// A value has two dots (PROTOCOL R18).
    TwoDots(WriteId),
    /// A read shows the first, and had to know of the second, whose context covers it (P5).
    Resurrected(WriteId, WriteId),
    /// A read had to know of this value, which it does not show and no context covers (P2).
    Lost(WriteId),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::TwoDots(write) => write!(f, "{write:?} has two dots"),
            Violation::Resurrected(write, by) => {
                write!(f, "{write:?} is there, although the context of {by:?} covers it")
            }
            Violation::Lost(write) => write!(f, "{write:?} was acknowledged and is gone, and no context covers it"),
        }
    }
}

/// All that is wrong with one register, as far as its dots are known.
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

/// When the first write was sent that may have superseded this one; never, if there is none.
fn first_replaced(register: &Register, id: WriteId) -> u64 {
    let may_have = |by: &WriteId| {
        register.write(*by).status != WriteStatus::NotWritten && register.lineage.supersedes(*by, id).unwrap_or(true)
    };
    let first = register.sent(0, u64::MAX).filter(|by| *by != id).find(may_have);
    first.map_or(u64::MAX, |by| register.write(by).began)
}

#[cfg(test)]
mod tests {
    use super::super::lineage::Lineage;
    use super::super::register::{Kind, Quorum, Supersedes, Write};
    use super::super::{Disks, value_checker::check as judge_values};
    use super::*;
    use dunlin::causal::{Actor, Dot};

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    /// Two plain puts under the dots 1 and 2, of which the second ends so and covers these; then a read.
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
    fn what_a_plain_write_has_not_covered_may_not_vanish() {
        assert_eq!(check(&two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[1])), []);
        assert_eq!(check(&two(WriteStatus::Unknown, None, &[1])), [], "it may have covered anything");
        assert_eq!(check(&two(WriteStatus::NotWritten, None, &[])), [Violation::Lost(WriteId(0))]);
        let lost = two(WriteStatus::Acknowledged(25), Some(&[2]), &[1]);
        assert_eq!((check(&lost), judge_values(&lost, Disks::Intact)), (vec![Violation::Lost(WriteId(0))], vec![]));
    }

    #[test]
    fn what_a_plain_write_has_covered_may_not_be_there() {
        assert_eq!(check(&two(WriteStatus::Acknowledged(25), Some(&[2]), &[0, 1])), []);
        let back = two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[0, 1]);
        assert_eq!(check(&back), [Violation::Resurrected(WriteId(0), WriteId(1))]);
        assert_eq!(judge_values(&back, Disks::Intact), []);
    }

    #[test]
    fn a_value_has_one_dot() {
        let mut register = two(WriteStatus::Acknowledged(25), Some(&[1, 2]), &[1]);
        register.lineage.dots.entry(WriteId(1)).or_default().insert(dot(3));
        assert_eq!(check(&register), [Violation::TwoDots(WriteId(1))]);
    }
}
