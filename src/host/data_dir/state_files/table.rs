//! The files in a data directory besides the store's: how each is written, whether it is backed up, and what its loss means.

use self::Backup::{Included, Omitted};
use self::Kind::{Constant, Mutable, Plain, Removable, Transient};
use self::Loss::{Fatal, FatalUntilDeleted, KeepAsMarker, Reset};

/// One row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSpec {
    /// The name in the data directory.
    pub name: &'static str,
    /// How the file is written.
    pub kind: Kind,
    /// Whether a node backup copies the file.
    pub backup: Backup,
    /// What happens if no copy is usable.
    pub loss: Loss,
    /// The consequence of a loss or its remedy, for messages.
    pub advice: &'static str,
}

/// How a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A state file whose value never changes, so that no copy is outdated.
    Constant,
    /// A state file that is replaced, but never deleted.
    Mutable,
    /// A state file whose absence is a valid state. The catalog omits it, so that deleting it needs no disk space.
    Removable,
    /// A file with a format of its own. The catalog records only that it existed at the last start.
    Plain,
    /// A file with a format of its own, whose absence is no damage.
    Transient,
}

/// Whether a node backup copies a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backup {
    /// The backup has the file, and fails if it is lost.
    Included,
    /// A restored node does without the file.
    Omitted,
}

/// What a node does if no copy of a file is usable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The node does not start. An outdated copy is not usable either.
    Fatal,
    /// Like `Reset`, but only after an operator has deleted the corrupt copies.
    FatalUntilDeleted,
    /// The node continues as if the file had never existed.
    Reset,
    /// The node starts, but the loss is itself information, so loading reports it until the file is written again. An
    /// outdated copy is not usable.
    KeepAsMarker,
}

const RESTORE: &str = "Restore a backup of this node, or treat its disk as lost";
const RESTORE_PLAIN: &str = "Restore the file or, if the node no longer needs it, restart the node";
const HARMLESS: &str = "The node recreates it";

/// The ids of the node and the cluster that own the directory.
pub const NODE: FileSpec = row("node", Constant, Included, Fatal, RESTORE);
/// The layout that the node first started with.
pub const LAYOUT: FileSpec = row("layout.json", Constant, Included, Fatal, RESTORE);
/// A snapshot of the live layouts and the Paxos acceptor. It takes precedence over [`LAYOUT`].
pub const LAYOUTS: FileSpec = row("layouts.json", Mutable, Included, Fatal, RESTORE);
/// The changes since that snapshot.
pub const LAYOUT_PROGRESS: FileSpec = row("layout-progress.json", Mutable, Included, Fatal, RESTORE);
/// The users, tokens and namespaces.
pub const POLICIES: FileSpec = row(
    "policies.json",
    Mutable,
    Included,
    FatalUntilDeleted,
    "Restore both copies, or start the node without them. It then gets the users, tokens and namespaces from its peers, \
     and loses them if it has none",
);
/// The changes since a large [`POLICIES`] was written. They can include revocations.
pub const POLICY_CHANGES: FileSpec = row(
    "policy-changes.json",
    Mutable,
    Included,
    KeepAsMarker,
    "The node serves no clients until it has the users, tokens and namespaces of its peers",
);
/// The nodes that this node has admitted with tickets.
pub const USED_TICKETS: FileSpec = row(
    "invitations",
    Mutable,
    Included,
    FatalUntilDeleted,
    "Restore both copies, or start the node without them. It then accepts used tickets until they expire",
);
/// Exists while the node knows that it was removed (removal rule).
pub const REMOVED: FileSpec = row("removed", Removable, Included, KeepAsMarker, "The node still counts as removed");
/// The recent runs of the node and its peers. A restored directory must not claim to continue one of them.
pub const RUNS: FileSpec = row("runs.json", Mutable, Omitted, Reset, "The node resynchronizes with its peers");
/// The layout changes that are staged on this node.
pub const STAGED_CHANGES: FileSpec = row("staged-changes.json", Removable, Omitted, Reset, "Stage the changes again");
/// The keys of the QUIC endpoints, with which a restarted node resets its old connections.
pub const ENDPOINT_SECRET: FileSpec = row("endpoint-secret", Constant, Omitted, Reset, HARMLESS);
/// The SWIM incarnation number of the last start.
pub const INCARNATION: FileSpec = row("incarnation", Mutable, Omitted, Reset, HARMLESS);
/// The membership addresses of the nodes that have moved since the layout was committed.
pub const ADDRESSES: FileSpec = row("addresses", Mutable, Omitted, Reset, HARMLESS);
/// The last segment that the current scrub pass has verified.
pub const SCRUB_POSITION: FileSpec = row("scrub-position", Mutable, Omitted, Reset, HARMLESS);
/// The store's manifest, which shows that the directory has had a store. A backup writes its own.
pub const MANIFEST: FileSpec =
    row("manifest", Plain, Omitted, Reset, "The node copies lost data from the other replicas, if there are any");

/// The settings that the node joined with. The file is written last, so it marks the join as complete.
pub const SETTINGS_FILE: &str = "joined.toml";
/// The cluster's CA certificates.
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The CA's private key, if the node can admit other nodes.
pub const AUTHORITY_KEY_FILE: &str = "ca-key.pem";
/// The node's certificate.
pub const CERTIFICATE_FILE: &str = "certificate.pem";
/// The node's private key.
pub const KEY_FILE: &str = "key.pem";
/// The secrets that sign context tokens: the current one, and the previous one during a rotation.
pub const SECRET_FILES: [&str; 2] = ["secret", "secret-previous"];
/// Holds the node's id while a join is in progress.
pub const JOINING_FILE: &str = "joining";
/// Exists while the node is creating a new cluster.
pub const FOUNDING_FILE: &str = "founding";
/// Locked by the process that uses the directory, from before it creates or joins a cluster.
pub const PROCESS_LOCK_FILE: &str = "process-lock";
/// A bearer token that grants admin rights on this node. A new token is generated at each start.
pub const ADMIN_TOKEN_FILE: &str = "admin-token";
/// Marks the directory of a node in in-memory mode.
pub const IN_MEMORY_FILE: &str = "in-memory";

/// All rows.
pub const FILES: &[FileSpec] = &[
    NODE,
    LAYOUT,
    LAYOUTS,
    LAYOUT_PROGRESS,
    POLICIES,
    POLICY_CHANGES,
    USED_TICKETS,
    REMOVED,
    RUNS,
    STAGED_CHANGES,
    ENDPOINT_SECRET,
    INCARNATION,
    ADDRESSES,
    SCRUB_POSITION,
    MANIFEST,
    row(SETTINGS_FILE, Plain, Included, Fatal, RESTORE_PLAIN),
    row(AUTHORITY_FILE, Plain, Included, Fatal, RESTORE_PLAIN),
    row(AUTHORITY_KEY_FILE, Plain, Included, Fatal, RESTORE_PLAIN),
    row(CERTIFICATE_FILE, Plain, Included, Fatal, RESTORE_PLAIN),
    row(KEY_FILE, Plain, Included, Fatal, RESTORE_PLAIN),
    row(SECRET_FILES[0], Plain, Included, Fatal, RESTORE_PLAIN),
    row(SECRET_FILES[1], Plain, Included, Fatal, RESTORE_PLAIN),
    row(JOINING_FILE, Transient, Omitted, Reset, HARMLESS),
    row(FOUNDING_FILE, Transient, Omitted, Reset, HARMLESS),
    row(PROCESS_LOCK_FILE, Transient, Omitted, Reset, HARMLESS),
    row(ADMIN_TOKEN_FILE, Transient, Omitted, Reset, HARMLESS),
    row(IN_MEMORY_FILE, Transient, Omitted, Reset, HARMLESS),
];

const fn row(name: &'static str, kind: Kind, backup: Backup, loss: Loss, advice: &'static str) -> FileSpec {
    FileSpec { name, kind, backup, loss, advice }
}

impl FileSpec {
    /// Returns whether the file has a checksum and a second copy.
    pub fn is_state_file(&self) -> bool {
        matches!(self.kind, Constant | Mutable | Removable)
    }

    /// Returns the names of the two copies of a state file.
    pub fn copies(&self) -> [String; 2] {
        [self.name.into(), format!("{}.copy", self.name)]
    }

    /// Returns the name of the file, and that of its second copy if it has one.
    pub fn names(&self) -> Vec<String> {
        if self.is_state_file() { self.copies().into() } else { vec![self.name.into()] }
    }
}

/// Returns the rows of the state files.
pub fn state_files() -> impl Iterator<Item = &'static FileSpec> {
    FILES.iter().filter(|spec| spec.is_state_file())
}

/// Returns the files that must exist beside those that `has` accepts, because a node creates them earlier.
pub(super) fn implied_files(has: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let mut implied = Vec::new();
    if [POLICIES.name, LAYOUTS.name, RUNS.name, SETTINGS_FILE, ADMIN_TOKEN_FILE].into_iter().any(&has) {
        implied.extend([NODE.name, LAYOUT.name]);
    }
    if has(SETTINGS_FILE) {
        implied.extend([AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, SECRET_FILES[0]]);
    }
    implied
}

/// Returns the row for the name of a file, of its second copy, or of a temporary file.
pub fn find(name: &str) -> Option<&'static FileSpec> {
    let name = name.strip_suffix(".new").unwrap_or(name);
    FILES.iter().find(|spec| spec.names().iter().any(|known| known == name))
}
