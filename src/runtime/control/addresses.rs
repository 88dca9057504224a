//! The file `addresses`: where nodes have moved to since the layout was agreed on. Without it, a node that moves last would call only at
//! places that the others have left.

use crate::base::NodeId;
use crate::membership::MemberTable;
use crate::ring::Layout;
use crate::runtime::cluster::snapshot::ClusterSnapshot;
use crate::runtime::data_dir::ADDRESSES_FILE;
use crate::runtime::data_dir::identity::write_durably;
use crate::runtime::process::error::ServeError;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Between two writes: a node that moves again and again must not keep the others' disks busy.
const PAUSE: Duration = Duration::from_secs(1);

/// Then a full disk may have room again.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// Membership addresses other than the layout's.
type Moved = BTreeMap<NodeId, String>;

/// Where the others may be: as they were last seen, and as the layout says. The file is an aid: without it a node has its other seeds.
pub(super) fn last_addresses(directory: &Path, me: NodeId, layout: &Layout) -> Vec<String> {
    let others = layout.nodes.iter().filter(|node| node.id != me);
    let agreed = others.map(|node| node.membership_address.clone());
    load(directory).into_values().chain(agreed).collect()
}

/// Keeps the file true for as long as there is news of the members.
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
                // The node has left.
                Err(_) => return,
            }
        }
        let (place, text) = (directory.clone(), serialize(&moved));
        let writing = tokio::task::spawn_blocking(move || write_durably(&place, ADDRESSES_FILE, text.as_bytes()));
        let pause = match writing.await {
            Ok(Ok(())) => {
                written = moved;
                PAUSE
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "the others' new addresses are not kept");
                PAUSE_AFTER_FAILURE
            }
            // The process ends.
            Err(_) => return,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Other nodes of the layout that take part elsewhere than it says. Of those not heard of yet, what was known `before` holds.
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
            tracing::warn!(error = %ServeError::from_io(&path, &error), "the others' last addresses are not known");
            Moved::new()
        }
    }
}

fn serialize(moved: &Moved) -> String {
    moved.iter().map(|(node, address)| format!("{node} {address}\n")).collect()
}

/// Lines that say something else are passed over: a wrong address is only one more to call at in vain.
fn parse(text: &str) -> Moved {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.filter_map(|(node, address)| Some((node.parse().ok()?, address.to_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_nonsense_passed_over() {
        let moved = Moved::from([(NodeId(1), "localhost:7401".into()), (NodeId(7), "[::1]:9".into())]);
        let text = serialize(&moved);
        assert_eq!(parse(&text), moved);
        assert_eq!(parse(&format!("nonsense\nno-id localhost:1\n{text}")), moved);
    }
}
