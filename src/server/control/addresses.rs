//! Persists the addresses of nodes that have moved since the layout was committed.
//!
//! Without this file, the last node to move would only dial addresses that all other nodes have left.

use dunlin_core::membership::MemberTable;
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::state_files::{StateFile, table};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum interval between writes, so that a node that keeps moving does not cause constant disk writes on its peers.
const PAUSE: Duration = Duration::from_secs(1);

/// Delay before retrying a failed write, for example on a full disk.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// Membership addresses that differ from those in the layout.
type Moved = BTreeMap<NodeId, String>;

const FILE: StateFile<Saved> = StateFile::new(&table::ADDRESSES);

#[derive(Serialize, Deserialize)]
struct Saved {
    moved: Moved,
}

/// Returns seed addresses for the other nodes: the saved addresses first, then those in the layout.
pub(super) fn last_addresses(directory: &DataDir, me: NodeId, layout: &Layout) -> Vec<String> {
    let others = layout.nodes.iter().filter(|node| node.id != me);
    let agreed = others.map(|node| node.membership_address.clone());
    load(directory).into_values().chain(agreed).collect()
}

/// Keeps the file up to date until the control thread exits.
pub(super) async fn persist_addresses(directory: DataDir, mut members: watch::Receiver<Arc<ClusterSnapshot>>) {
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
        let saved = Saved { moved: moved.clone() };
        let writing = tokio::task::spawn_blocking(move || target.save(&FILE, &saved));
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

fn load(directory: &DataDir) -> Moved {
    match directory.load(&FILE) {
        Ok(saved) => saved.map(|saved| saved.moved).unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "cannot load the saved addresses of other nodes");
            Moved::new()
        }
    }
}
