//! The names of peers, for log lines.

use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A shared map from node ids to names. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct PeerNames(Arc<Mutex<BTreeMap<NodeId, String>>>);

impl PeerNames {
    pub(super) fn set(&self, node: NodeId, name: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node, name.into());
    }

    pub(super) fn get(&self, node: NodeId) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }
}
