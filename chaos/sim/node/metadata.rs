//! The state that a node persists outside its store: layouts, policies, runs and the SWIM incarnation.

use dunlin_core::control::{DiskLoss, LayoutState, RunHistory};
use dunlin_core::replication::Run;
use dunlin_model::base::WallTime;
use dunlin_model::policy::{Policies, PolicyVersion};
use dunlin_model::ring::Layout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The policy names that operators write. There are few, so that concurrent changes conflict.
pub(crate) const POLICY_NAMES: [&str; 6] = ["name/0", "name/1", "name/2", "name/3", "name/4", "name/5"];

/// The durable metadata of a node, and its copies in the node's last backup and last snapshot.
pub(crate) struct Metadata {
    layouts: LayoutState,
    /// How often the state was replaced by an older one.
    replacements: usize,
    policies: Policies,
    /// Policies that are being written. They are lost if the process exits first.
    unsynced_policies: Option<Arc<Policies>>,
    /// The durable version of each policy when the node last acknowledged a change.
    acknowledged_policies: BTreeMap<String, PolicyVersion>,
    incarnation: u64,
    runs: RunHistory,
    /// Set while every peer has evidence of a rollback that the node has not reported yet.
    must_detect_rollback: bool,
    backup: Option<(LayoutState, Policies)>,
    snapshot: Option<Snapshot>,
}

/// The metadata in a snapshot of the disk.
#[derive(Clone)]
struct Snapshot {
    layouts: LayoutState,
    policies: Policies,
    runs: RunHistory,
    /// The last sequence number of the log in the snapshot.
    log: u64,
}

impl Metadata {
    pub(super) fn new(first: &Arc<Layout>) -> Self {
        Self {
            layouts: LayoutState::new(Arc::clone(first)),
            replacements: 0,
            policies: Policies::default(),
            unsynced_policies: None,
            acknowledged_policies: BTreeMap::new(),
            incarnation: 0,
            runs: RunHistory::default(),
            must_detect_rollback: false,
            backup: None,
            snapshot: None,
        }
    }

    pub(crate) fn layouts(&self) -> &LayoutState {
        &self.layouts
    }

    pub(crate) fn set_layouts(&mut self, layouts: LayoutState) {
        self.layouts = layouts;
    }

    pub(crate) fn runs(&self) -> &RunHistory {
        &self.runs
    }

    pub(crate) fn set_runs(&mut self, runs: RunHistory) {
        self.runs = runs;
    }

    pub(crate) fn require_rollback_detection(&mut self) {
        self.must_detect_rollback = true;
    }

    pub(crate) fn note_rollback_detected(&mut self) {
        self.must_detect_rollback = false;
    }

    pub(crate) fn must_detect_rollback(&self) -> bool {
        self.must_detect_rollback
    }

    pub(crate) fn was_rolled_back(&self) -> bool {
        self.replacements > 0
    }

    pub(crate) fn replacements(&self) -> usize {
        self.replacements
    }

    /// Returns the policies on the disk.
    pub(crate) fn policies(&self) -> &Policies {
        &self.policies
    }

    /// Returns the policies that a new process finds on disk.
    pub(super) fn recover_policies(&mut self) -> Policies {
        self.unsynced_policies = None;
        self.policies.clone()
    }

    pub(crate) fn write_policies(&mut self, policies: Arc<Policies>) {
        self.unsynced_policies = Some(policies);
    }

    pub(crate) fn sync_policies(&mut self) {
        if let Some(policies) = self.unsynced_policies.take() {
            self.policies = Policies::clone(&policies);
        }
    }

    /// Records that the node has acknowledged a policy change, and with it all durable policies.
    pub(crate) fn acknowledge_policies(&mut self) {
        let versions = POLICY_NAMES.iter().filter_map(|name| Some(((*name).to_owned(), self.policies.version(name)?)));
        self.acknowledged_policies.extend(versions);
    }

    pub(crate) fn acknowledged_policies(&self) -> &BTreeMap<String, PolicyVersion> {
        &self.acknowledged_policies
    }

    /// Allocates the SWIM incarnation of a new process.
    pub(super) fn next_incarnation(&mut self, WallTime(wall): WallTime) -> u64 {
        self.incarnation = wall.max(self.incarnation + 1);
        self.incarnation
    }

    pub(super) fn back_up(&mut self) {
        self.backup = Some((self.layouts.clone(), self.policies.clone()));
    }

    pub(super) fn restore(&mut self) {
        if let Some((layouts, policies)) = self.backup.clone() {
            self.replace(layouts.after_loss(DiskLoss::Restored), policies);
        }
    }

    /// Resets to the state of a new disk, which has only the first layout from the node's configuration.
    pub(super) fn wipe(&mut self, first: &Arc<Layout>) {
        self.replace(LayoutState::new(Arc::clone(first)).after_loss(DiskLoss::Empty), Policies::default());
    }

    /// Resets to the state that `cluster init` or a join produced, in which nothing marks the disk as replaced.
    pub(super) fn provision_again(&mut self, first: &Arc<Layout>) {
        self.replace(LayoutState::new(Arc::clone(first)), Policies::default());
    }

    pub(super) fn take_snapshot(&mut self, log: u64) {
        let layouts = self.layouts.clone();
        let policies = self.policies.clone();
        let runs = self.runs.clone();
        self.snapshot = Some(Snapshot { layouts, policies, runs, log });
    }

    /// Returns whether the snapshot lacks something that a peer has `recorded`, or `None` if there is no snapshot.
    pub(crate) fn is_snapshot_behind(&self, recorded: Option<Run>) -> Option<bool> {
        let snapshot = self.snapshot.as_ref()?;
        // No process has the boot id 0.
        Some(recorded.is_some_and(|recorded| !snapshot.runs.clone().start_run(0, snapshot.log).contains(&recorded)))
    }

    pub(super) fn roll_back(&mut self) {
        if let Some(Snapshot { layouts, policies, runs, .. }) = self.snapshot.clone() {
            self.replace(layouts, policies);
            self.runs = runs;
        }
    }

    fn replace(&mut self, layouts: LayoutState, policies: Policies) {
        self.runs = RunHistory::default();
        self.must_detect_rollback = false;
        self.layouts = layouts;
        self.policies = policies;
        self.replacements += 1;
        // A change that had not reached another node is lost with the disk.
        self.acknowledged_policies.clear();
        self.incarnation = 0;
    }
}
