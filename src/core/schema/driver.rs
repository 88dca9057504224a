//! Proposes the layouts that change the strong keys, the counters and the partition keys.

use super::error::SchemaError;
use super::group::Group;
use super::listing::{STEP_TIMEOUT_MS, find_key};
use super::switch::{Switch, loses_requested_schema};
use crate::client::{ControlClient, NodeClient};
use crate::control::View;
use crate::replication::{Outcome, StrongCommand, StrongOperation};
use bytes::Bytes;
use dunlin_model::base::{KeyPrefix, Time};
use dunlin_model::policy::namespace_entry_name;
use dunlin_model::register::revision_at;
use dunlin_model::ring::{Layout, SchemaChange};
use futures_util::future::{Either, select};
use serde_json::json;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a request retries its proposal, and how long it then waits for the change to complete. Together they are
/// shorter than the response timeout of the clients.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(40);

/// Mean pause between two proposals, and between two checks for completion.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a node leaves a freeze to the request that has begun it, and to each node before it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// Maximum number of prefixes that one layout changes. Each node saves the layouts and the policies once for all of them,
/// but all later layouts have their policy entries, until the next change of a schema.
const MAX_PREFIXES_PER_CHANGE: usize = 64;

/// Changes the schemas of prefixes through one node, and forces recoveries.
pub struct SchemaDriver<'a, N, C> {
    node: &'a N,
    control: &'a C,
}

impl<'a, N: NodeClient, C: ControlClient> SchemaDriver<'a, N, C> {
    /// Creates a driver. `node` and `control` must be clients of the same node.
    pub fn new(node: &'a N, control: &'a C) -> Self {
        SchemaDriver { node, control }
    }

    /// Changes the schemas of different prefixes in this order, and returns once their keys are usable. The other settings
    /// of a prefix that has its schema already are not changed.
    pub async fn switch(&self, switches: &[Switch]) -> Result<(), SchemaError<C::Error>> {
        self.await_current_layouts(switches).await?;
        let mut rest = switches;
        while let Some((first, later)) = rest.split_first() {
            let deadline = self.time() + PROPOSAL_TIMEOUT + COMPLETION_TIMEOUT;
            let was_committed = first.is_in(&self.layout());
            self.commit(first, later, switches).await?;
            let newest = self.layout();
            let (made, remaining) = rest.split_at(1 + later.iter().take_while(|next| next.is_in(&newest)).count());
            rest = remaining;
            let are_in = |layout: &Layout| made.iter().all(|switch| switch.is_in(layout));
            let strong = made.iter().find(|switch| switch.is_strong == Some(true));
            // A change of only the other settings must work in a minority.
            if strong.is_none() && was_committed && are_in(self.node.view().layouts.oldest()) {
                continue;
            }
            // Layout changes do not wait for gateways.
            let is_done = || {
                let oldest = Arc::clone(self.node.view().layouts.oldest());
                (oldest.version >= newest.version || are_in(&oldest))
                    && self.control.status().gateway_version.is_none_or(|version| version >= newest.version)
            };
            self.await_completion(&strong.unwrap_or(first).prefix, deadline, is_done).await?;
        }
        Ok(())
    }

    /// A node that has lost its disk or returned to an earlier one would take the schemas of an old layout for the current ones.
    async fn await_current_layouts(&self, switches: &[Switch]) -> Result<(), SchemaError<C::Error>> {
        let deadline = self.time() + PROPOSAL_TIMEOUT;
        while switches.iter().any(Switch::names_schema) && self.node.view().may_lack_layouts() {
            if self.time() >= deadline {
                return Err(SchemaError::OutdatedLayouts);
            }
            self.pause().await;
        }
        Ok(())
    }

    /// Returns once the newest layout has `switch`, and perhaps some of the `later` ones. The request consists of `all`.
    async fn commit(&self, switch: &Switch, later: &[Switch], all: &[Switch]) -> Result<(), SchemaError<C::Error>> {
        let is_committed = || switch.is_in(self.node.view().layouts.newest());
        let started = self.time();
        let deadline = started + PROPOSAL_TIMEOUT + COMPLETION_TIMEOUT;
        while !is_committed() {
            let result = self.try_switch(switch, later, all).await;
            let is_pending = SchemaChange::pending_prefixes(&self.layout()).any(|prefix| *prefix == switch.prefix);
            match result {
                // A concurrent request has made the same change, and its client may already be writing.
                _ if is_committed() => {}
                // The outcome is open for as long as the change is pending.
                _ if (is_pending || result.is_ok()) && self.time() >= deadline => {
                    return Err(SchemaError::Incomplete);
                }
                _ if is_pending => {
                    self.check_unblocked()?;
                    self.pause().await;
                }
                Err(error) if !error.is_transient() || self.time().since(started) >= PROPOSAL_TIMEOUT => {
                    return Err(error);
                }
                _ => self.pause().await,
            }
        }
        Ok(())
    }

    /// Fails if one of `switches` would be refused at present, when they are made in this order. Changes nothing.
    pub async fn check(&self, switches: &[Switch]) -> Result<(), SchemaError<C::Error>> {
        self.await_current_layouts(switches).await?;
        let edits = Vec::from_iter(switches.iter().filter_map(Switch::policy_edit));
        let policies = self.control.status().policies;
        policies.edited(self.node.now().wall, self.node.view().me, &edits).map_err(SchemaError::Policy)?;
        let mut layout = self.layout();
        for switch in switches {
            if switch.is_in(&layout) {
                continue;
            }
            let next = self.layout_after(&layout, switch, switches)?;
            if switch.is_strong == Some(true) {
                self.check_durability()?;
            }
            if !switch.keeps_keys(&layout)
                && let Some(key) = self.first_key(&switch.prefix).await?
            {
                return Err(SchemaError::NotEmpty(key));
            }
            layout = Arc::new(next);
        }
        Ok(())
    }

    /// Begins a new generation of registers, and waits until `has_votes` is true of its layout version. Returns the revision
    /// that all later writes exceed.
    pub async fn force_recovery(&self, has_votes: impl Fn(u64) -> bool) -> Result<u64, SchemaError<C::Error>> {
        let before = self.layout().strong.clone();
        let prefix = &before.prefixes.first().cloned().unwrap_or_default();
        let deadline = self.time() + PROPOSAL_TIMEOUT;
        let recovering = loop {
            let view = self.node.view();
            if view.layouts.newest().strong.base_revision > before.base_revision {
                break Arc::clone(view.layouts.newest());
            }
            self.check_durability()?;
            check_nodes(&view)?;
            let base_revision = revision_at(self.node.now().wall);
            match self.propose(&view, view.layouts.newest().with_forced_recovery(base_revision)?).await {
                Err(error) if !error.is_transient() || self.time() >= deadline => return Err(error),
                _ => self.pause().await,
            }
        };
        self.await_completion(prefix, self.time() + COMPLETION_TIMEOUT, || has_votes(recovering.version)).await?;
        Ok(recovering.strong.base_revision)
    }

    /// Takes the next step of a change whose request has failed or was cancelled, unless another node does so first. Every
    /// node must call this for as long as [`can_end_freeze`] is true.
    pub async fn end_abandoned_freeze(&self) -> Result<(), SchemaError<C::Error>> {
        // The nodes take turns, because many concurrent proposers preempt each other indefinitely.
        let view = self.node.view();
        let newest = view.layouts.newest();
        let earlier = newest.nodes.iter().take_while(|node| node.id != view.me).filter(|node| view.is_up(node.id));
        let turn = self.time() + TAKEOVER_DELAY.mul_f64(1.0 + earlier.count() as f64);
        while self.time() < turn {
            self.pause().await;
            if self.layout().version != newest.version {
                return Ok(());
            }
        }
        match self.end_freeze(&self.node.view()).await {
            Err(SchemaError::ChangeInProgress | SchemaError::Incomplete) => Ok(()),
            result => result,
        }
    }

    /// Proposes the next layout on the way to `switch`. As many of the `later` ones as possible change with it.
    async fn try_switch(&self, switch: &Switch, later: &[Switch], all: &[Switch]) -> Result<(), SchemaError<C::Error>> {
        let view = self.node.view();
        let newest = view.layouts.newest();
        if switch.is_in(newest) {
            return Ok(());
        }
        let mut after = self.layout_after(newest, switch, all)?;
        if SchemaChange::is_pending(newest) {
            fail_for(self.control.status().blocking, SchemaError::Blocked)?;
            return self.end_freeze(&view).await;
        }
        let mut group = Group::new(switch, newest, self.kept_key(newest, switch).await?.as_ref());
        // The prefix would be unusable until the other change has moved its data.
        if view.layouts.versions.len() > 1 {
            return Err(SchemaError::ChangeInProgress);
        }
        for next in later {
            if group.prefix_count() == MAX_PREFIXES_PER_CHANGE {
                break;
            }
            if !next.is_in(&after) {
                let following = self.layout_after(&after, next, all)?;
                if !group.add(Group::new(next, &after, self.kept_key(&after, next).await?.as_ref())) {
                    break;
                }
                after = following;
            }
        }
        let policies = self.control.status().policies;
        let edited = policies.edited(self.node.now().wall, view.me, group.edits()).map_err(SchemaError::Policy)?;
        self.propose(&view, group.begin(newest, json!(edited.changes_since(&policies)).to_string())?).await
    }

    /// Returns the successor of `layout` that has `switch`, which is one of `all`. Does not check the keys.
    fn layout_after(&self, layout: &Layout, switch: &Switch, all: &[Switch]) -> Result<Layout, SchemaError<C::Error>> {
        let policies = self.control.status().policies;
        let after = switch.schema_after(layout).set_in(layout, &switch.prefix)?;
        for inner in self.node.view().namespaces.within(switch.prefix.as_bytes()) {
            let entry = policies.get(&namespace_entry_name(inner)).unwrap_or_default();
            let own = all.iter().find(|own| own.prefix == *inner);
            if *inner != switch.prefix && loses_requested_schema(inner, entry, own, layout, &after) {
                return Err(SchemaError::RequestedInside(inner.clone()));
            }
        }
        Ok(after)
    }

    /// Returns a key that `switch` converts if it follows `layout`. Fails if the keys or the nodes do not allow it.
    async fn kept_key(&self, layout: &Layout, switch: &Switch) -> Result<Option<KeyPrefix>, SchemaError<C::Error>> {
        if switch.is_strong == Some(true) {
            self.check_durability()?;
        }
        match self.first_key(&switch.prefix).await? {
            Some(key) if !switch.keeps_keys(layout) => Err(SchemaError::NotEmpty(key)),
            key => Ok(key),
        }
    }

    /// Proposes the next step of the pending change of `view` (freeze rule).
    async fn end_freeze(&self, view: &View) -> Result<(), SchemaError<C::Error>> {
        let newest = view.layouts.newest();
        if !SchemaChange::is_pending(newest) {
            return Ok(());
        }
        if view.layouts.versions.len() > 1 {
            return Err(SchemaError::ChangeInProgress);
        }
        let is_frozen = SchemaChange::is_freezing(newest);
        let is_conversion = SchemaChange::is_conversion(newest);
        let next = match check_nodes::<C::Error>(view) {
            // Writes continue until the node is back.
            Err(_) if is_conversion && is_frozen => SchemaChange::catching_up(SchemaChange::freeze(newest)?),
            Err(_) if is_conversion => return Err(SchemaError::Incomplete),
            Ok(()) if is_conversion && !is_frozen => SchemaChange::freeze(newest)?,
            Ok(()) if is_conversion || (is_frozen && self.are_empty(newest).await?) => {
                SchemaChange::apply(newest, revision_at(self.node.now().wall))?
            }
            // While a node is down, no listing can prove that the prefix is empty.
            _ => SchemaChange::cancel(newest)?,
        };
        self.propose(view, next).await
    }

    /// Waits until `is_done` is true. A strong `prefix` must also be strong on all nodes, with a quorum of voters in every
    /// partition.
    async fn await_completion(
        &self,
        prefix: &KeyPrefix,
        deadline: Time,
        is_done: impl Fn() -> bool,
    ) -> Result<(), SchemaError<C::Error>> {
        while self.time() < deadline {
            if !is_done() {
                self.check_unblocked()?;
            } else if !self.layout().is_strong(prefix.as_bytes()) {
                return Ok(());
            } else if self.node.view().layouts.is_usable(prefix.as_bytes()) {
                // This request reads the register of every partition from a quorum.
                let operation = StrongOperation::ListUnstored { prefix: Bytes::copy_from_slice(prefix.as_bytes()) };
                if let Outcome::Strong(_) =
                    self.node.execute_strong(StrongCommand::new(operation, STEP_TIMEOUT_MS)).await
                {
                    return Ok(());
                }
            }
            self.pause().await;
        }
        Err(SchemaError::Incomplete)
    }

    /// Returns a key with `prefix` from any replica. Fails as soon as a node is down, instead of at the timeout.
    async fn first_key(&self, prefix: &KeyPrefix) -> Result<Option<KeyPrefix>, SchemaError<C::Error>> {
        let mut listing = pin!(find_key(self.node, prefix));
        loop {
            check_nodes(&self.node.view())?;
            if let Either::Left((key, _)) = select(&mut listing, pin!(self.pause())).await {
                return key.map_err(SchemaError::Listing);
            }
        }
    }

    /// Returns whether no replica has a key with a pending prefix of `layout`.
    async fn are_empty(&self, layout: &Layout) -> Result<bool, SchemaError<C::Error>> {
        for prefix in Vec::from_iter(SchemaChange::pending_prefixes(layout)) {
            if find_key(self.node, prefix).await.map_err(SchemaError::Listing)?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails if a committed change waits for a node that is down.
    fn check_unblocked(&self) -> Result<(), SchemaError<C::Error>> {
        fail_for(self.control.status().blocking, SchemaError::Unfinished)
    }

    fn check_durability(&self) -> Result<(), SchemaError<C::Error>> {
        self.control.check_durability().map_err(SchemaError::Control)
    }

    async fn propose(&self, view: &View, next: Layout) -> Result<(), SchemaError<C::Error>> {
        let response = self.control.propose(view.layouts.newest().version, next).await;
        response.map_err(SchemaError::Control)?.map_err(SchemaError::Apply)
    }

    /// The jitter keeps nodes that propose the same change from preempting each other.
    async fn pause(&self) {
        let jitter = Duration::from_micros(self.node.random() % RETRY_INTERVAL.as_micros() as u64);
        self.node.sleep(RETRY_INTERVAL / 2 + jitter).await;
    }

    fn time(&self) -> Time {
        self.node.now().time
    }

    fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.node.view().layouts.newest())
    }
}

/// Returns whether all nodes have reached the current step of a pending change.
pub fn can_end_freeze(view: &View) -> bool {
    view.layouts.versions.len() == 1 && SchemaChange::is_pending(view.layouts.newest())
}

fn check_nodes<E>(view: &View) -> Result<(), SchemaError<E>> {
    fail_for(view.down_members().map(|node| node.name.clone()).collect(), SchemaError::NodesDown)
}

fn fail_for<E>(nodes: Vec<String>, error: fn(Vec<String>) -> SchemaError<E>) -> Result<(), SchemaError<E>> {
    if nodes.is_empty() { Ok(()) } else { Err(error(nodes)) }
}
