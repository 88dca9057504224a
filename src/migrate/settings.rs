//! Converts settings files from before release 0.1.0, whose settings have since been renamed or removed.

use crate::context::files;
use dunlin_host::data_dir::state_files::replace_files;
use dunlin_host::data_dir::state_files::table::SETTINGS_FILE;
use dunlin_model::base::NodeId;
use dunlin_store::{Disk, DiskError};
use toml::de::DeTable;

/// The section, the old key and the new key.
const RENAMED: [(&str, &str, &str); 5] = [
    ("repair", "exchange_interval", "anti_entropy_interval"),
    ("repair", "fill_rate", "bootstrap_rate"),
    ("limits", "max_commands_under_way", "max_requests_in_flight"),
    ("limits", "max_held_body_bytes", "max_buffered_body_bytes"),
    ("limits", "max_held_response_bytes", "max_buffered_response_bytes"),
];

/// The keys of each section that have become constants. Revocations have replaced `banned`.
const REMOVED: [(&str, &[&str]); 4] = [
    ("cluster", &["banned", "sealing", "actor_gc"]),
    (
        "membership",
        &[
            "probes_per_round",
            "ping_timeout",
            "indirect_probes",
            "suspicion_multiplier",
            "full_sync_interval",
            "retry_base",
            "retry_cap",
        ],
    ),
    ("repair", &["hint_drain_interval"]),
    ("limits", &["max_header_bytes", "max_batch_operations", "max_batch_bytes", "max_page_keys"]),
];

/// A settings file with the current names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Converted {
    /// The text, in which removed settings are comments. All other lines are unchanged.
    pub text: String,
    /// A description of each change. It is empty if the file is current.
    pub changes: Vec<String>,
    /// The nodes in `cluster.banned`.
    pub banned: Vec<NodeId>,
}

/// Converts a settings file. Invalid TOML stays as it is, so that the parser of settings reports it.
pub fn convert(text: &str) -> Converted {
    let mut converted = Converted { text: text.into(), ..Converted::default() };
    let Ok(table) = DeTable::parse(text) else { return converted };
    let mut edits = Vec::new();
    for (section, contents) in table.get_ref() {
        let section: &str = section.get_ref();
        for (key, value) in contents.get_ref().as_table().into_iter().flatten() {
            let name: &str = key.get_ref();
            if let Some((_, _, new)) = RENAMED.iter().find(|(known, old, _)| (*known, *old) == (section, name)) {
                edits.push((key.span(), (*new).to_owned()));
                converted.changes.push(format!("renamed {section}.{name} to {section}.{new}"));
            } else if REMOVED.iter().any(|(known, keys)| *known == section && keys.contains(&name)) {
                let start = text.get(..key.span().start).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
                let lines = text.get(start..value.span().end).unwrap_or_default();
                // In an inline table, the line has other settings too.
                if lines.contains('{') {
                    continue;
                }
                edits.push((start..value.span().end, format!("# {}", lines.replace('\n', "\n# "))));
                converted.changes.push(format!("commented out {section}.{name}, which is no longer a setting"));
            }
            if (section, name) == ("cluster", "banned") {
                let ids = value.get_ref().as_array().into_iter().flatten();
                converted.banned.extend(ids.filter_map(|id| id.get_ref().as_str()?.parse::<NodeId>().ok()));
            }
        }
    }
    edits.sort_by_key(|(span, _)| span.start);
    for (span, replacement) in edits.into_iter().rev() {
        converted.text.replace_range(span, &replacement);
    }
    converted
}

/// Stages the settings that the node joined with, if they need a change.
pub(crate) fn stage_joined_settings(disk: &impl Disk, staging: &impl Disk) -> Result<(), DiskError> {
    let bytes = files::read(disk, SETTINGS_FILE)?.unwrap_or_default();
    let converted = convert(&String::from_utf8_lossy(&bytes));
    if converted.changes.is_empty() {
        return Ok(());
    }
    replace_files(staging, &[(SETTINGS_FILE, converted.text.as_bytes())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_old_settings_change() {
        let old = "membership.retry_cap = \"5s\" # slow\r\n[cluster]\nbanned = [\n  \"000000000000000a\",\n]\nreplicas = 3\n\
                   [repair] # mine\n\"fill_rate\" = \"8MiB\"\n";
        let new = "# membership.retry_cap = \"5s\" # slow\r\n[cluster]\n# banned = [\n#   \"000000000000000a\",\n# ]\nreplicas = 3\n\
                   [repair] # mine\nbootstrap_rate = \"8MiB\"\n";
        let converted = convert(old);
        assert_eq!((converted.text.as_str(), converted.changes.len()), (new, 3));
        assert_eq!(converted.banned, [NodeId(10)]);
        assert_eq!(convert(new), Converted { text: new.into(), ..Converted::default() });
    }

    #[test]
    fn inline_table_and_invalid_file_are_unchanged() {
        for text in ["cluster = { replicas = 2, sealing = \"never\" }\n", "[cluster\nsealing = 1\n"] {
            assert_eq!(convert(text).text, text);
        }
    }
}
