//! Register checker that uses only values and the order of requests, independent of Dunlin's causality code.

use super::register::{Kind, Quorum, Read, Register, Supersedes, Write, WriteStatus};
use dunlin_sim::{WriteId, WriteSet};
use std::fmt;

/// A violated guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Violation {
    /// An acknowledged value is missing, although no later write or delete can have superseded it. This violates
    /// durability, no lost updates or read-your-writes.
    Lost(WriteId, Vec<WriteId>),
    /// A read returned a value that had been overwritten or deleted by a client that had read it.
    Resurrected(WriteId, Vec<WriteId>),
    /// A read returned a value whose write was reported as not written.
    NotWritten(WriteId),
    /// Two consecutive reads from all replicas returned different values.
    Differs(Vec<WriteId>, Vec<WriteId>),
}

/// Whether any node's data was lost or corrupted. If so, a value may survive without the context of the values it
/// superseded, and the checker allows those to appear as its siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disks {
    /// No data was lost or corrupted.
    Intact,
    /// Data was lost or corrupted, or may have been.
    Corrupted,
    /// The cluster has one intact disk, so a plain write supersedes every write that was acknowledged before it.
    Single,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Lost(write, shown) => {
                write!(
                    f,
                    "no lost updates: {write:?} was acknowledged and is missing, and no write superseded it; \
                     the read returned {shown:?}"
                )
            }
            Violation::Resurrected(write, shown) => {
                write!(f, "no resurrection: {write:?} reappeared after it was superseded; the read returned {shown:?}")
            }
            Violation::NotWritten(write) => {
                write!(f, "accurate errors: {write:?} was reported as not written, but exists")
            }
            Violation::Differs(one, other) => write!(f, "convergence: one node returned {one:?} and another {other:?}"),
        }
    }
}

/// Returns all violations in a register's history.
pub(super) fn check(register: &Register, disks: Disks) -> Vec<Violation> {
    let pasts = register.pasts();
    let gone = gone(register);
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

/// Returns the acknowledged writes that `read` must see.
pub(super) fn visible_writes<'a>(register: &'a Register, read: &'a Read) -> impl Iterator<Item = WriteId> + 'a {
    register.sent(0, read.began).filter(move |id| must_see(read, register.write(*id)))
}

/// Returns whether the write was acknowledged before the read began and their quorums must overlap.
fn must_see(read: &Read, write: &Write) -> bool {
    let met = match read.quorum {
        Quorum::Sloppy => false,
        Quorum::Strict => write.quorum == Quorum::Strict,
        Quorum::All => true,
    };
    met && matches!(write.status, WriteStatus::Acknowledged(at) if at < read.began)
}

/// Returns, for each write, the earliest end of a read that had to see the write and did not return it.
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

/// Returns whether write `id`, found superseded at time `at`, must also be superseded for `read`. That is the case if
/// `read` must see every write that could have superseded it.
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

/// Returns the values in `read` that were superseded by a write it must see or by one of their siblings.
fn resurrected(register: &Register, pasts: &[WriteSet], read: &Read, disks: Disks) -> Vec<Violation> {
    let mut dead = WriteSet::default();
    let beside = read.shown.iter().copied().filter(|_| disks != Disks::Corrupted);
    for id in visible_writes(register, read).chain(beside) {
        dead.union(&pasts[id.0 as usize]);
    }
    let writes = visible_writes(register, read).map(|id| register.write(id));
    let plain = writes.filter(|write| write.supersedes == Supersedes::Anything);
    let last_plain = if disks == Disks::Single { plain.last().map_or(0, |write| write.began) } else { 0 };
    let precedes_plain = |id| matches!(register.write(id).status, WriteStatus::Acknowledged(at) if at < last_plain);
    let back = read.shown.iter().filter(|id| dead.contains(**id) || precedes_plain(**id));
    back.map(|id| Violation::Resurrected(*id, read.shown.clone())).collect()
}

/// Returns the values that `read` must see but did not return, and that no write can have superseded.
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

/// Returns the writes that are visible in `read` or may legitimately be missing: deletes, and writes superseded by a
/// chain that ends in a delete or a returned value. A plain write may have superseded any write sent before its
/// response.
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

/// Returns the consecutive reads from all replicas that differ although no write was sent between them.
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

    /// Builds writes sent at times 10, 20 and so on. A write marked `DONE` is acknowledged 5 later.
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

    /// Returns the violations after adding a read at time `at` that returned `shown`.
    fn checked(writes: &[(Kind, Supersedes, WriteStatus)], quorum: Quorum, at: u64, shown: &[u32]) -> Vec<Violation> {
        let mut register = register(writes);
        let shown = shown.iter().copied().map(WriteId).collect();
        register.reads.push(Read { quorum, began: at, ended: at + 1, shown });
        check(&register, Disks::Intact)
    }

    fn end(writes: &[(Kind, Supersedes, WriteStatus)], shown: &[u32]) -> Vec<Violation> {
        checked(writes, Quorum::All, 1_000, shown)
    }

    #[test]
    fn acknowledged_value_must_not_be_lost_unless_superseded() {
        let two = [put(over(&[])), put(over(&[]))];
        assert_eq!(end(&two, &[0, 1]), []);
        assert!(matches!(end(&two, &[1])[..], [Violation::Lost(WriteId(0), _)]));
        assert_eq!(end(&two, &[]).len(), 2);
        assert_eq!(end(&[put(over(&[])), put(over(&[0]))], &[1]), []);
    }

    #[test]
    fn value_and_its_replacement_must_not_both_be_lost() {
        let replaced = [put(over(&[])), (Kind::Put, over(&[0]), WriteStatus::Unknown)];
        assert_eq!((end(&replaced, &[0]), end(&replaced, &[1])), (vec![], vec![]));
        assert!(matches!(end(&replaced, &[])[..], [Violation::Lost(WriteId(0), _)]));
    }

    #[test]
    fn plain_write_may_supersede_only_writes_sent_before_its_response() {
        let plain = [put(Supersedes::Anything), put(Supersedes::Anything), put(over(&[]))];
        assert_eq!(end(&plain, &[1, 2]), []);
        assert!(matches!(end(&plain, &[1])[..], [Violation::Lost(WriteId(2), _)]));
        let refused = [put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, WriteStatus::NotWritten)];
        assert!(matches!(end(&refused, &[])[..], [Violation::Lost(WriteId(0), _)]));
        let in_doubt = [(Kind::Delete, Supersedes::Anything, WriteStatus::Unknown), put(Supersedes::Anything)];
        assert_eq!(end(&in_doubt, &[]), [], "a delete in doubt may take effect late");
    }

    #[test]
    fn overwritten_or_deleted_value_must_not_reappear() {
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
    fn value_observed_as_deleted_must_not_reappear() {
        let deleted = |end| {
            let mut register = register(&[put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, end)]);
            let read = |at, shown| Read { quorum: Quorum::Strict, began: at, ended: at + 1, shown };
            register.reads = vec![read(50, vec![]), read(60, vec![WriteId(0)])];
            check(&register, Disks::Intact)
        };
        assert!(matches!(deleted(DONE)[..], [Violation::Resurrected(WriteId(0), _)]));
        assert_eq!(deleted(WriteStatus::Unknown), [], "a delete on one replica may be visible to some reads only");
        assert_eq!(
            end(&[put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, DONE)], &[0]),
            [],
            "a plain delete may have missed the value"
        );
    }

    #[test]
    fn acknowledged_plain_delete_on_a_single_disk_removes_earlier_values() {
        let violations = |status| {
            let mut register = register(&[put(Supersedes::Anything), (Kind::Delete, Supersedes::Anything, status)]);
            register.reads.push(Read { quorum: Quorum::All, began: 99, ended: 100, shown: vec![WriteId(0)] });
            check(&register, Disks::Single)
        };
        assert!(matches!(violations(DONE)[..], [Violation::Resurrected(WriteId(0), _)]));
        assert_eq!(violations(WriteStatus::Unknown), []);
    }

    #[test]
    fn only_concurrent_writes_may_be_siblings() {
        let writes = [put(over(&[])), put(over(&[0])), put(over(&[0]))];
        let sloppy = |shown: &[u32]| checked(&writes, Quorum::Sloppy, 1_000, shown);
        assert_eq!((sloppy(&[1, 2]), sloppy(&[0])), (vec![], vec![]), "a sloppy read may be stale");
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
    fn strict_read_must_see_earlier_acknowledged_writes() {
        let writes = [put(over(&[])), put(over(&[0]))];
        assert!(!checked(&writes, Quorum::Strict, 30, &[0]).is_empty());
        assert_eq!(checked(&writes, Quorum::Strict, 30, &[1]), []);
        assert_eq!(checked(&writes, Quorum::Strict, 24, &[0]), [], "the second write was still in flight");
        assert_eq!(checked(&writes, Quorum::Sloppy, 30, &[]), []);
    }

    #[test]
    fn refused_value_must_not_appear() {
        let refused = [(Kind::Put, Supersedes::Anything, WriteStatus::NotWritten)];
        assert_eq!(checked(&refused, Quorum::Sloppy, 30, &[0]), [Violation::NotWritten(WriteId(0))]);
        assert_eq!(end(&refused, &[]), []);
    }

    #[test]
    fn differing_final_reads_are_detected() {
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
