//! The second judge of a register: by dots and contexts, which say what a write without token has superseded.
//!
//! The one of values must let pass whatever such a write may have seen. A register is sound only if both say so.

use super::judge::known;
use super::register::{End, Read, Register};
use dunlin_sim::WriteId;
use std::collections::BTreeMap;
use std::fmt;

/// A broken promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrong {
    /// A value has two dots (PROTOCOL R18).
    MintedTwice(WriteId),
    /// A read shows the first, and had to know of the second, whose context covers it (P5).
    Returned(WriteId, WriteId),
    /// A read had to know of this value, which it does not show and no context covers (P2).
    Lost(WriteId),
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wrong::MintedTwice(write) => write!(f, "{write:?} has two dots"),
            Wrong::Returned(write, by) => write!(f, "{write:?} is there, although the context of {by:?} covers it"),
            Wrong::Lost(write) => write!(f, "{write:?} was acknowledged and is gone, and no context covers it"),
        }
    }
}

/// All that is wrong with one register, as far as its dots are known.
pub(super) fn judge(register: &Register) -> Vec<Wrong> {
    let dots = &register.lineage.dots;
    let twice = dots.iter().filter(|(_, dots)| dots.len() > 1).map(|(id, _)| Wrong::MintedTwice(*id));
    let mut wrong: Vec<Wrong> = twice.collect();
    let replaced_at: BTreeMap<WriteId, u64> = dots.keys().map(|id| (*id, first_replaced(register, *id))).collect();
    for read in &register.reads {
        wrong.extend(read.shown.iter().filter_map(|id| returned(register, read, *id)));
        let is_due = |id: &WriteId| replaced_at.get(id).is_some_and(|at| *at > read.ended);
        wrong.extend(known(register, read).filter(|id| !read.shown.contains(id)).filter(is_due).map(Wrong::Lost));
    }
    wrong
}

fn returned(register: &Register, read: &Read, id: WriteId) -> Option<Wrong> {
    let mut others = known(register, read).filter(|by| *by != id);
    others.find(|by| register.lineage.supersedes(*by, id) == Some(true)).map(|by| Wrong::Returned(id, by))
}

/// When the first write was sent that may have superseded this one; never, if there is none.
fn first_replaced(register: &Register, id: WriteId) -> u64 {
    let may_have =
        |by: &WriteId| register.write(*by).end != End::NotDone && register.lineage.supersedes(*by, id).unwrap_or(true);
    let first = register.sent(0, u64::MAX).filter(|by| *by != id).find(may_have);
    first.map_or(u64::MAX, |by| register.write(by).began)
}

#[cfg(test)]
mod tests {
    use super::super::lineage::Lineage;
    use super::super::register::{Kind, Over, Quorum, Write};
    use super::super::{Disks, judge::judge as judge_values};
    use super::*;
    use dunlin::causal::{Actor, Dot};

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    /// Two plain puts under the dots 1 and 2, of which the second ends so and covers these; then a read.
    fn two(end: End, covered: Option<&[u64]>, shown: &[u32]) -> Register {
        let put = |began, end| Write { kind: Kind::Put, over: Over::Anything, quorum: Quorum::Strict, began, end };
        let dots = [0, 1].map(|id| (WriteId(id), [dot(u64::from(id) + 1)].into())).into();
        let second = covered.map(|covered| (WriteId(1), covered.iter().copied().map(dot).collect()));
        let contexts = [(WriteId(0), dot(1).into())].into_iter().chain(second).collect();
        let shown = shown.iter().copied().map(WriteId).collect();
        let reads = vec![Read { quorum: Quorum::All, began: 30, ended: 31, shown }];
        Register { writes: vec![put(10, End::Done(15)), put(20, end)], reads, lineage: Lineage { dots, contexts } }
    }

    #[test]
    fn what_a_plain_write_has_not_covered_may_not_vanish() {
        assert_eq!(judge(&two(End::Done(25), Some(&[1, 2]), &[1])), []);
        assert_eq!(judge(&two(End::Unknown, None, &[1])), [], "it may have covered anything");
        assert_eq!(judge(&two(End::NotDone, None, &[])), [Wrong::Lost(WriteId(0))]);
        let lost = two(End::Done(25), Some(&[2]), &[1]);
        assert_eq!((judge(&lost), judge_values(&lost, Disks::Sound)), (vec![Wrong::Lost(WriteId(0))], vec![]));
    }

    #[test]
    fn what_a_plain_write_has_covered_may_not_be_there() {
        assert_eq!(judge(&two(End::Done(25), Some(&[2]), &[0, 1])), []);
        let back = two(End::Done(25), Some(&[1, 2]), &[0, 1]);
        assert_eq!(judge(&back), [Wrong::Returned(WriteId(0), WriteId(1))]);
        assert_eq!(judge_values(&back, Disks::Sound), []);
    }

    #[test]
    fn a_value_has_one_dot() {
        let mut register = two(End::Done(25), Some(&[1, 2]), &[1]);
        register.lineage.dots.entry(WriteId(1)).or_default().insert(dot(3));
        assert_eq!(judge(&register), [Wrong::MintedTwice(WriteId(1))]);
    }
}
