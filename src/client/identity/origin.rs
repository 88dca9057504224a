//! The cluster that a response has come from.

use dunlin_api::header;
use dunlin_model::base::{ClusterId, NodeId};
use hyper::HeaderMap;
use std::collections::BTreeSet;
use std::fmt;

/// A cluster, as one of its nodes describes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    /// `None` for a node of version 0.1.0.
    pub(super) id: Option<ClusterId>,
    /// Empty if unknown. Node ids are random, so they identify a cluster whose nodes report no cluster id.
    pub(super) members: BTreeSet<NodeId>,
}

impl Origin {
    /// Returns `None` unless these are the response headers of a Dunlin node.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Origin> {
        let id = match headers.get(header::CLUSTER) {
            Some(id) => Some(id.to_str().ok()?.parse().ok()?),
            None if headers.contains_key(header::NODE) => None,
            None => return None,
        };
        Some(Origin { id, members: BTreeSet::new() })
    }

    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.id
    }

    pub(crate) fn set_members(&mut self, members: impl IntoIterator<Item = NodeId>) {
        self.members = members.into_iter().collect();
    }

    /// Returns whether both are the same cluster, or `None` if that is unknown.
    pub(super) fn is_same(&self, other: &Origin) -> Option<bool> {
        if self.id.is_some() && other.id.is_some() {
            return Some(self.id == other.id);
        }
        if self.members.is_empty() || other.members.is_empty() {
            return None;
        }
        Some(!self.members.is_disjoint(&other.members))
    }

    pub(super) fn differs_from(&self, other: &Origin) -> bool {
        self.is_same(other) == Some(false)
    }

    /// Adds the id and the current members from another description, if that is of the same cluster.
    pub(super) fn learn_from(&mut self, other: &Origin) {
        let is_blank = self.id.is_none() && self.members.is_empty();
        if is_blank || self.is_same(other) == Some(true) {
            self.id = self.id.or(other.id);
            if !other.members.is_empty() {
                self.members.clone_from(&other.members);
            }
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.id, self.members.first()) {
            (Some(id), _) => write!(f, "cluster {id}"),
            (None, Some(member)) => write!(f, "the cluster of node {member}"),
            (None, None) => f.write_str("a cluster that reports no id"),
        }
    }
}
