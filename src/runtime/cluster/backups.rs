//! The time of the last backup of each kind and prefix. The policies store it, so every node can report it.

use dunlin_api::{BackupKind, LastBackup, Timestamp};
use dunlin_model::base::{KeyPrefix, WallTime};
use dunlin_model::policy::Policies;

/// Returns the records by kind and prefix. Ignores invalid entries.
pub fn last_backups(policies: &Policies) -> Vec<LastBackup> {
    let mut backups = Vec::new();
    for kind in [BackupKind::File, BackupKind::RestorePoint] {
        let start = entry_name(kind, &KeyPrefix::default());
        for (name, value) in policies.with_prefix(&start) {
            if let Some(Ok(prefix)) = name.strip_prefix(start.as_str()).map(str::parse::<KeyPrefix>)
                && let Ok(unix_ms) = value.parse::<u64>()
            {
                backups.push(LastBackup { kind, prefix, recorded_at: Timestamp(WallTime(unix_ms)) });
            }
        }
    }
    backups
}

/// Returns the name of the policy that stores a record.
pub fn entry_name(kind: BackupKind, prefix: &KeyPrefix) -> String {
    format!("backup/{}/{prefix}", kind.name())
}
