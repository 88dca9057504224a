//! Were the promises kept to the clients of a register? Decided by values and the order of requests alone.

use super::register::{Kind, Quorum, Read, Register, Supersedes, Write, WriteStatus};
use dunlin_sim::{WriteId, WriteSet};
use std::fmt;

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Violation {
    /// An acknowledged value is gone, although nobody who had seen it wrote or deleted since (P1, P2, P3).
    Lost(WriteId, Vec<WriteId>),
    /// A value is there that was overwritten or deleted by somebody who had seen it (P5); beside who did, these are more siblings
    /// than there were writers at the same time (P2).
    Resurrected(WriteId, Vec<WriteId>),
    /// A value is there whose write was answered as not written (P11).
    NotWritten(WriteId),
    /// Two nodes asked all replicas one after the other, and show different values (P4).
    Differs(Vec<WriteId>, Vec<WriteId>),
}

/// Was any node's data lost or damaged? Then a value may have survived without the knowledge of what it superseded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disks {
    /// No.
    Intact,
    /// Yes, or nobody can say.
    Corrupted,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Lost(write, shown) => {
                write!(
                    f,
                    "{write:?} was acknowledged and is lost: nothing that had seen it is there; shown is {shown:?}"
                )
            }
            Violation::Resurrected(write, shown) => {
                write!(f, "{write:?} is back, although somebody who had seen it replaced it; shown is {shown:?}")
            }
            Violation::NotWritten(write) => write!(f, "{write:?} was answered as not written, and is there"),
            Violation::Differs(one, other) => write!(f, "one node shows {one:?} and another {other:?}"),
        }
    }
}

/// All that is wrong with one register.
pub(super) fn check(register: &Register, disks: Disks) -> Vec<Violation> {
    let (pasts, gone) = (register.pasts(), gone(register));
    let mut wrong = Vec::new();
    for read in &register.reads {
        let refused = read.shown.iter().filter(|id| register.write(**id).status == WriteStatus::NotWritten);
        wrong.extend(refused.map(|id| Violation::NotWritten(*id)));
        wrong.extend(resurrected(register, &pasts, read, disks));
        let back = read
            .shown
            .iter()
            .filter(|id| gone[id.0 as usize].is_some_and(|at| is_superseded(register, **id, at, read)));
        wrong.extend(back.map(|id| Violation::Resurrected(*id, read.shown.clone())));
        wrong.extend(lost(register, &pasts, read));
    }
    wrong.extend(differences(register));
    wrong
}

/// Acknowledged writes that a read must know of.
pub(super) fn visible_writes<'a>(register: &'a Register, read: &'a Read) -> impl Iterator<Item = WriteId> + 'a {
    register.sent(0, read.began).filter(move |id| must_see(read, register.write(*id)))
}

/// Was the write acknowledged before the read, and have the replicas of both one in common?
fn must_see(read: &Read, write: &Write) -> bool {
    let met = match read.quorum {
        Quorum::Sloppy => false,
        Quorum::Strict => write.quorum == Quorum::Strict,
        Quorum::All => true,
    };
    met && matches!(write.status, WriteStatus::Acknowledged(at) if at < read.began)
}

/// Of each write, when a read that had to know of it had first found it superseded.
fn gone(register: &Register) -> Vec<Option<u64>> {
    let mut gone: Vec<Option<u64>> = vec![None; register.writes.len()];
    for read in &register.reads {
        for id in visible_writes(register, read).filter(|id| !read.shown.contains(id)) {
            let first = &mut gone[id.0 as usize];
            *first = Some(first.map_or(read.ended, |at| at.min(read.ended)));
        }
    }
    gone
}

/// Was it superseded for good, if it was found so at that time? Yes, if the read knows of every write that can have done it.
fn is_superseded(register: &Register, id: WriteId, at: u64, read: &Read) -> bool {
    let began = register.write(id).began;
    let may_have = |other: &WriteId| {
        let write = register.write(*other);
        let in_time = match write.status {
            WriteStatus::Acknowledged(ended) => ended > began,
            WriteStatus::NotWritten => false,
            WriteStatus::Unknown => true,
        };
        in_time && *other != id
    };
    at < read.began && register.sent(0, at).filter(may_have).all(|other| must_see(read, register.write(other)))
}

/// Values shown that something known, or shown beside them, had superseded.
fn resurrected(register: &Register, pasts: &[WriteSet], read: &Read, disks: Disks) -> Vec<Violation> {
    let mut dead = WriteSet::default();
    let beside = read.shown.iter().copied().filter(|_| disks == Disks::Intact);
    for id in visible_writes(register, read).chain(beside) {
        dead.union(&pasts[id.0 as usize]);
    }
    let back = read.shown.iter().filter(|id| dead.contains(**id));
    back.map(|id| Violation::Resurrected(*id, read.shown.clone())).collect()
}

/// Values that a read must know of, and that neither are shown nor can have been superseded.
fn lost(register: &Register, pasts: &[WriteSet], read: &Read) -> Vec<Violation> {
    let mut missing = visible_writes(register, read)
        .filter(|id| register.write(*id).kind == Kind::Put && !read.shown.contains(id))
        .peekable();
    if missing.peek().is_none() {
        return Vec::new();
    }
    let accounted = accounted(register, pasts, read);
    missing.filter(|id| !accounted.contains(*id)).map(|id| Violation::Lost(id, read.shown.clone())).collect()
}

/// What is shown, or may rightly be gone: deletes, and whatever was superseded by a chain of writes that ends in a delete or in a
/// value shown. A plain write may have superseded all that was sent before its answer.
fn accounted(register: &Register, pasts: &[WriteSet], read: &Read) -> WriteSet {
    let may_have_happened = |id: &WriteId| register.write(*id).status != WriteStatus::NotWritten;
    let deletes = register.sent(0, read.ended).filter(|id| register.write(*id).kind == Kind::Delete);
    let mut open: Vec<WriteId> = read.shown.iter().copied().chain(deletes).filter(may_have_happened).collect();
    let mut accounted: WriteSet = open.iter().copied().collect();
    let mut plain_until = 0;
    while let Some(id) = open.pop() {
        let write = register.write(id);
        let victims: Vec<WriteId> = match (&write.supersedes, write.status) {
            (Supersedes::Exactly(_), _) => pasts[id.0 as usize].iter().collect(),
            (Supersedes::Anything, end) => {
                let until = if let WriteStatus::Acknowledged(at) = end { at } else { read.ended };
                let until = until.min(read.ended);
                let victims = register.sent(plain_until, until).collect();
                plain_until = until.max(plain_until);
                victims
            }
        };
        open.extend(victims.into_iter().filter(may_have_happened).filter(|victim| accounted.insert(*victim)));
    }
    accounted
}

/// Reads of all replicas with no write sent between them, that do not show the same.
fn differences(register: &Register) -> Vec<Violation> {
    let all: Vec<&Read> = register.reads.iter().filter(|read| read.quorum == Quorum::All).collect();
    let pairs = all.windows(2).filter(|pair| register.sent(pair[0].began, pair[1].ended).next().is_none());
    let sorted = |read: &Read| {
        let mut shown = read.shown.clone();
        shown.sort_unstable();
        shown
    };
    let shown = pairs.map(|pair| (sorted(pair[0]), sorted(pair[1])));
    shown.filter(|(one, other)| one != other).map(|(one, other)| Violation::Differs(one, other)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes at moments 10, 20, ..., each answered 5 later unless it says otherwise.
    fn register(writes: &[(Kind, Supersedes, WriteStatus)]) -> Register {
        let write = |(number, (kind, over, end)): (usize, &(Kind, Supersedes, WriteStatus))| {
            let began = 10 * (number as u64 + 1);
            let end = if *end == DONE { WriteStatus::Acknowledged(began + 5) } else { *end };
            Write { kind: *kind, supersedes: over.clone(), quorum: Quorum::Strict, began, status: end }
        };
        Register { writes: writes.iter().enumerate().map(write).collect(), ..Register::default() }
    }

    const DONE: WriteStatus = WriteStatus::Acknowledged(0);

    fn over(ids: &[u32]) -> Supersedes {
        Supersedes::Exactly(ids.iter().copied().map(WriteId).collect())
    }

    fn put(over: Supersedes) -> (Kind, Supersedes, WriteStatus) {
        (Kind::Put, over, DONE)
    }

    /// What a read of this kind that shows this at this moment breaks.
    fn judged(writes: &[(Kind, Supersedes, WriteStatus)], quorum: Quorum, at: u64, shown: &[u32]) -> Vec<Violation> {
        let mut register = register(writes);
        let shown = shown.iter().copied().map(WriteId).collect();
        register.reads.push(Read { quorum, began: at, ended: at + 1, shown });
        check(&register, Disks::Intact)
    }

    fn end(writes: &[(Kind, Supersedes, WriteStatus)], shown: &[u32]) -> Vec<Violation> {
        judged(writes, Quorum::All, 1_000, shown)
    }

    #[test]
    fn an_acknowledged_value_that_nobody_had_seen_may_not_vanish() {
        let two = [put(over(&[])), put(over(&[]))];
        assert_eq!(end(&two, &[0, 1]), []);
        assert!(matches!(end(&two, &[1])[..], [Violation::Lost(WriteId(0), _)]));
        assert_eq!(end(&two, &[]).len(), 2);
        assert_eq!(end(&[put(over(&[])), put(over(&[0]))], &[1]), []);
    }

    #[test]
    fn a_value_may_not_vanish_together_with_what_replaced_it() {
        let replaced = [put(over(&[])), (Kind::Put, over(&[0]), WriteStatus::Unknown)];
        assert_eq!((end(&replaced, &[0]), end(&replaced, &[1])), (vec![], vec![]));
        assert!(matches!(end(&replaced, &[])[..], [Violation::Lost(WriteId(0), _)]));
    }

    #[test]
    fn a_plain_write_excuses_what_was_sent_before_its_answer_and_nothing_else() {
        let plain = [put(Supersedes::Anything), put(Supersedes::Anything), put(over(&[]))];
        assert_eq!(end(&plain, &[1, 2]), []);
        assert!(matches!(end(&plain, &[1])[..], [Violation::Lost(WriteId(2), _)]));
        let refused = [put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, WriteStatus::NotWritten)];
        assert!(matches!(end(&refused, &[])[..], [Violation::Lost(WriteId(0), _)]));
        let in_doubt = [(Kind::Delete, Supersedes::Anything, WriteStatus::Unknown), put(Supersedes::Anything)];
        assert_eq!(end(&in_doubt, &[]), [], "it may have happened late");
    }

    #[test]
    fn what_was_overwritten_or_deleted_may_not_be_back() {
        let overwritten = [put(over(&[])), put(over(&[0])), put(over(&[1]))];
        assert_eq!(end(&overwritten, &[2]), []);
        for shown in [&[0, 2][..], &[1, 2], &[0]] {
            let wrong = end(&overwritten, shown);
            assert!(wrong.iter().any(|wrong| matches!(wrong, Violation::Resurrected(..))), "{shown:?}: {wrong:?}");
        }
        let deleted = [put(over(&[])), (Kind::Delete, over(&[0]), DONE)];
        assert_eq!(end(&deleted, &[]), []);
        assert!(matches!(end(&deleted, &[0])[..], [Violation::Resurrected(WriteId(0), _)]));
    }

    #[test]
    fn what_was_seen_to_be_gone_may_not_be_back() {
        let deleted = |end| {
            let mut register = register(&[put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, end)]);
            let read = |at, shown| Read { quorum: Quorum::Strict, began: at, ended: at + 1, shown };
            register.reads = vec![read(50, vec![]), read(60, vec![WriteId(0)])];
            check(&register, Disks::Intact)
        };
        assert!(matches!(deleted(DONE)[..], [Violation::Resurrected(WriteId(0), _)]));
        assert_eq!(deleted(WriteStatus::Unknown), [], "a delete on one replica may be seen, and not be seen");
        assert_eq!(
            end(&[put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, DONE)], &[0]),
            [],
            "it had not seen it"
        );
    }

    #[test]
    fn siblings_are_as_many_as_had_not_seen_one_another() {
        let writes = [put(over(&[])), put(over(&[0])), put(over(&[0]))];
        let sloppy = |shown: &[u32]| judged(&writes, Quorum::Sloppy, 1_000, shown);
        assert_eq!((sloppy(&[1, 2]), sloppy(&[0])), (vec![], vec![]), "a sloppy read may be late");
        assert!(matches!(sloppy(&[0, 1])[..], [Violation::Resurrected(WriteId(0), _)]));
        let mut register = register(&writes);
        register.reads.push(Read {
            quorum: Quorum::Sloppy,
            began: 99,
            ended: 100,
            shown: vec![WriteId(0), WriteId(1)],
        });
        assert_eq!(check(&register, Disks::Corrupted), []);
    }

    #[test]
    fn a_strict_read_knows_what_was_acknowledged_before_it() {
        let writes = [put(over(&[])), put(over(&[0]))];
        assert!(!judged(&writes, Quorum::Strict, 30, &[0]).is_empty());
        assert_eq!(judged(&writes, Quorum::Strict, 30, &[1]), []);
        assert_eq!(judged(&writes, Quorum::Strict, 24, &[0]), [], "the second was under way");
        assert_eq!(judged(&writes, Quorum::Sloppy, 30, &[]), []);
    }

    #[test]
    fn a_value_that_was_refused_may_not_appear() {
        let refused = [(Kind::Put, Supersedes::Anything, WriteStatus::NotWritten)];
        assert_eq!(judged(&refused, Quorum::Sloppy, 30, &[0]), [Violation::NotWritten(WriteId(0))]);
        assert_eq!(end(&refused, &[]), []);
    }

    #[test]
    fn replicas_that_differ_at_the_end_are_noticed() {
        let mut register = register(&[(Kind::Put, Supersedes::Anything, WriteStatus::Unknown)]);
        let read = |at, shown: &[u32]| {
            let shown = shown.iter().copied().map(WriteId).collect();
            Read { quorum: Quorum::All, began: at, ended: at + 1, shown }
        };
        register.reads = vec![read(100, &[0]), read(102, &[0])];
        assert_eq!(check(&register, Disks::Intact), []);
        register.reads.push(read(104, &[]));
        assert!(matches!(check(&register, Disks::Intact)[..], [Violation::Differs(..)]));
    }
}
