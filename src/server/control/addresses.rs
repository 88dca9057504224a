//! Persists the addresses of nodes that have moved since the layout was committed.
//!
//! Without this file, the last node to move would only dial addresses that all other nodes have left.

use dunlin_core::membership::MemberTable;
use dunlin_host::data_dir::ADDRESSES_FILE;
use dunlin_host::data_dir::identity::write_durably;
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum interval between writes, so that a node that keeps moving does not cause constant disk writes on its peers.
const PAUSE: Duration = Duration::from_secs(1);

/// Delay before retrying a failed write, for example on a full disk.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// Membership addresses that differ from those in the layout.
type Moved = BTreeMap<NodeId, String>;

/// Returns seed addresses for the other nodes: the saved addresses first, then those in the layout.
pub(super) fn last_addresses(directory: &Path, me: NodeId, layout: &Layout) -> Vec<String> {
    let others = layout.nodes.iter().filter(|node| node.id != me);
    let agreed = others.map(|node| node.membership_address.clone());
    load(directory).into_values().chain(agreed).collect()
}

/// Keeps the file up to date until the control thread exits.
pub(super) async fn persist_addresses(directory: PathBuf, mut members: watch::Receiver<Arc<ClusterSnapshot>>) {
    let mut written = load(&directory);
    loop {
        let moved = {
            let members = members.borrow_and_update();
            let ClusterSnapshot { members, view, .. } = &**members;
            moved(view.me, view.layouts.newest(), members, &written)
        };
        if moved == written {
            match members.changed().await {
                Ok(()) => continue,
                // The control thread has exited.
                Err(_) => return,
            }
        }
        let target = directory.clone();
        let text = serialize(&moved);
        let writing = tokio::task::spawn_blocking(move || write_durably(&target, ADDRESSES_FILE, text.as_bytes()));
        let pause = match writing.await {
            Ok(Ok(())) => {
                written = moved;
                PAUSE
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot save the new addresses of other nodes");
                PAUSE_AFTER_FAILURE
            }
            // The process is exiting.
            Err(_) => return,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns the other nodes whose membership address differs from the layout. Nodes that are not in `members` yet keep
/// their entry from `before`.
fn moved(me: NodeId, layout: &Layout, members: &MemberTable, before: &Moved) -> Moved {
    let last = |node| members.get(node).map(|member| &member.identity.membership_address).or(before.get(node));
    let others = layout.nodes.iter().filter(|node| node.id != me);
    let seen = others.filter_map(|node| Some((node, last(&node.id)?)));
    seen.filter(|(node, last)| node.membership_address != **last).map(|(node, last)| (node.id, last.clone())).collect()
}

fn load(directory: &Path) -> Moved {
    let path = directory.join(ADDRESSES_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => parse(&text),
        Err(error) if error.kind() == ErrorKind::NotFound => Moved::new(),
        Err(error) => {
            tracing::warn!(error = %ServeError::from_io(&path, &error), "cannot load the saved addresses of other nodes");
            Moved::new()
        }
    }
}

fn serialize(moved: &Moved) -> String {
    moved.iter().map(|(node, address)| format!("{node} {address}\n")).collect()
}

/// Parses the file, skipping malformed lines. The addresses are only extra seeds, so errors are harmless.
fn parse(text: &str) -> Moved {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.filter_map(|(node, address)| Some((node.parse().ok()?, address.to_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_malformed_lines_are_skipped() {
        let moved = Moved::from([(NodeId(1), "localhost:7401".into()), (NodeId(7), "[::1]:9".into())]);
        let text = serialize(&moved);
        assert_eq!(parse(&text), moved);
        assert_eq!(parse(&format!("nonsense\nno-id localhost:1\n{text}")), moved);
    }
}
