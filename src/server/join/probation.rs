//! Stops a node that has created a cluster only because it had lost its data directory while its peers were down.

use dunlin_host::data_dir::identity::write_durably;
use dunlin_host::data_dir::state_files::table::PROBATION_FILE;
use dunlin_host::process::error::ServeError;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// How long the nodes of another cluster can stop a new one. They cannot be authenticated, so this must end.
const PROBATION_TIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// Marks the cluster in `directory` as one that nobody has asked for.
pub fn begin_probation(directory: &Path) -> Result<(), ServeError> {
    write_durably(directory, PROBATION_FILE, b"")
}

/// Fails if another cluster has stopped an earlier process.
pub(crate) fn check_probation(directory: &Path) -> Result<(), ServeError> {
    match fs::read_to_string(directory.join(PROBATION_FILE)) {
        Ok(sender) if !sender.is_empty() => Err(refusal(directory, &sender)),
        _ => Ok(()),
    }
}

/// Completes if a node of another cluster dials this one during its probation, which also ends with its first peer.
pub(crate) async fn failed_probation(
    directory: &Path,
    admission: PeerAdmission,
    mut links: watch::Receiver<BTreeMap<NodeId, u64>>,
) -> ServeError {
    let path = directory.join(PROBATION_FILE);
    if let Ok(begun) = fs::metadata(&path).and_then(|file| file.modified()) {
        let mut other_cluster = admission.other_cluster.subscribe();
        tokio::select! {
            biased;
            () = tokio::time::sleep(PROBATION_TIME.saturating_sub(begun.elapsed().unwrap_or_default())) => {}
            _ = links.wait_for(|links| !links.is_empty()) => {}
            Ok(sender) = other_cluster.wait_for(|sender| !sender.is_empty()) => {
                // If the disk is full, the next process stops at the next dial.
                let _ = write_durably(directory, PROBATION_FILE, sender.as_bytes());
                return refusal(directory, &sender);
            }
        }
        // After a failure, the next process tries again.
        let _ = fs::remove_file(path);
    }
    std::future::pending().await
}

fn refusal(directory: &Path, sender: &str) -> ServeError {
    ServeError::Refused(format!(
        "this node created a new cluster because {} was empty, but {sender} has since tried to reach a node of another \
         cluster here. This node has probably lost its data directory, and its clients have used the wrong cluster. Move \
         the directory aside, and mount the old volume or replace the node. To export what they have written, or to keep \
         the new cluster, delete {} and start the node again",
        directory.display(),
        directory.join(PROBATION_FILE).display()
    ))
}
