//! Records the time of the last backup of each kind and prefix.

use dunlin_api::BackupRequest;
use dunlin_model::base::WallTime;
use dunlin_model::policy::{Policies, PolicyEdit};
use dunlin_runtime::cluster::backups::{entry_name, last_backups};
use std::cmp::Reverse;

/// Maximum number of records per kind. A further prefix displaces the oldest record, but never that of all keys.
const MAX_RECORDS: usize = 32;

pub(super) fn edits_to_record(policies: &Policies, backup: &BackupRequest, now: WallTime) -> Vec<(String, PolicyEdit)> {
    let mut others = last_backups(policies);
    others.retain(|other| other.kind == backup.kind && other.prefix != backup.prefix);
    others.sort_by_key(|other| Reverse((other.prefix.is_empty(), other.recorded_at.0)));
    let mut edits = vec![(entry_name(backup.kind, &backup.prefix), PolicyEdit::Set(now.0.to_string()))];
    for oldest in others.iter().skip(MAX_RECORDS - 1) {
        edits.push((entry_name(oldest.kind, &oldest.prefix), PolicyEdit::Expire));
    }
    edits
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_api::BackupKind;
    use dunlin_model::base::{KeyPrefix, NodeId};

    #[test]
    fn backups_of_prefixes_displace_only_each_other() {
        let mut policies = Policies::default();
        let mut record = |kind, prefix: &str, time| {
            let backup = BackupRequest { kind, prefix: KeyPrefix::new(prefix) };
            let edits = edits_to_record(&policies, &backup, WallTime(time));
            policies = policies.edited(WallTime(time), NodeId(1), &edits).unwrap();
        };
        record(BackupKind::RestorePoint, "a %/", 1);
        record(BackupKind::File, "", 2);
        record(BackupKind::File, "", 3);
        for time in 10..100_u64 {
            record(BackupKind::File, &time.to_string(), time);
        }
        let backups = last_backups(&policies);
        let times: Vec<u64> = backups.iter().map(|backup| backup.recorded_at.0.0).collect();
        assert_eq!(times, [vec![3], Vec::from_iter(69..100), vec![1]].concat());
        assert_eq!(backups.last().unwrap().prefix, KeyPrefix::new("a %/"));
    }
}
