//! Counts the metadata files that the runtime would write for the simulated nodes.

use crate::node::Nodes;
use dunlin_core::control::{LayoutState, RunHistory};
use serde::Serialize;

/// The runtime writes each file of the layout state this many times.
const LAYOUT_COPIES: usize = 2;

/// It counts nothing until it is started, because encoding is slow.
#[derive(Default)]
pub(crate) struct SaveMeter {
    /// The state that each node has last written whole.
    bases: Vec<LayoutState>,
    files: usize,
    bytes: usize,
}

impl SaveMeter {
    pub(crate) fn start(&mut self, nodes: &Nodes) {
        self.bases = nodes.iter().map(|node| node.metadata.layouts().clone()).collect();
    }

    /// Returns the number of files and their total size in bytes.
    pub(crate) fn totals(&self) -> (usize, usize) {
        (self.files, self.bytes)
    }

    pub(super) fn on_layouts(&mut self, node: usize, state: &LayoutState) {
        let Some(base) = self.bases.get_mut(node) else { return };
        match state.progress_since(base) {
            Some(progress) => self.count(LAYOUT_COPIES, &progress),
            None => {
                base.clone_from(state);
                self.count(LAYOUT_COPIES, state);
            }
        }
    }

    pub(super) fn on_runs(&mut self, history: &RunHistory) {
        if !self.bases.is_empty() {
            self.count(1, history);
        }
    }

    fn count(&mut self, copies: usize, contents: &impl Serialize) {
        self.files += copies;
        self.bytes += copies * serde_json::to_vec(contents).expect("the runtime saves the same JSON").len();
    }
}
