//! Reports unrecognized files in the data directory.

use crate::storage::backend::NodeDisk;
use crate::storage::ballast;
use dunlin_host::data_dir::state_files::table;
use dunlin_store::{Disk, FileName, is_store_file};

/// Maximum number of file names in the log line.
const MAX_NAMED: usize = 10;

/// Logs the files that neither the store nor the runtime creates. They are not removed, because they may belong to an
/// operator, the file system or a newer version.
pub fn report(disk: &NodeDisk) {
    let names = unknown(disk.directory().list().unwrap_or_default());
    if names.is_empty() {
        return;
    }
    let named = names.iter().take(MAX_NAMED).map(|name| name.0.as_str()).collect::<Vec<_>>().join(", ");
    tracing::info!(count = names.len(), names = named, "ignoring unknown files in the data directory");
}

fn unknown(names: Vec<FileName>) -> Vec<FileName> {
    names
        .into_iter()
        .filter(|name| !is_store_file(name) && table::find(&name.0).is_none() && *name != ballast::name())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_not_created_by_the_node_are_unknown() {
        let names =
            ["manifest", "node", "layout.json.new", "endpoint-secret", "incarnation", "notes.txt", "lost+found"];
        let left = unknown(names.into_iter().map(|name| FileName(name.into())).collect());
        assert_eq!(left, ["notes.txt", "lost+found"].map(|name| FileName(name.into())));
    }
}
