//! The classes of faults.

/// A class of faults. Each run injects a random subset of the classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process exits. If the power fails too, unsynced writes are kept, dropped or torn.
    Crash,
    /// The power fails during a disk call.
    PowerCut,
    /// A process pauses and later resumes with a stale view.
    Pause,
    /// A node loses its disk, and restarts with an empty disk or a backup. With the real control plane it may also
    /// restart with a snapshot, or with the directory that it had before its first start.
    DiskLoss,
    /// A sync or a directory operation fails, which leaves the contents of the disk unknown.
    SyncError,
    /// Stored bits flip, a block is overwritten, or a file disappears.
    Corruption,
    /// Links are cut: around one node, between two halves, in one direction, at random, or to form a bridge or a ring.
    Partition,
    /// One link temporarily holds back all messages.
    SlowLink,
    /// All messages of one kind are temporarily dropped.
    DropMessageKind,
    /// The scripted failure detector reports the wrong state of a peer.
    WrongDetection,
    /// A wall clock jumps, freezes, or jumps back and forth.
    ClockJump,
    /// A disk is temporarily full.
    DiskFull,
    /// A fraction of a disk's reads temporarily fails.
    ReadErrors,
    /// A disk temporarily has high latency.
    SlowDisk,
}

impl Fault {
    /// All classes of faults.
    pub const ALL: [Fault; 14] = [
        Fault::Crash,
        Fault::PowerCut,
        Fault::Pause,
        Fault::DiskLoss,
        Fault::SyncError,
        Fault::Corruption,
        Fault::Partition,
        Fault::SlowLink,
        Fault::DropMessageKind,
        Fault::WrongDetection,
        Fault::ClockJump,
        Fault::DiskFull,
        Fault::ReadErrors,
        Fault::SlowDisk,
    ];
}
