//! The cluster versions that the transport announces, and compares with those of its peers.

use dunlin_model::base::{ClusterVersion, NodeVersions, VersionError, VersionRange};
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::sync::watch;

/// This node's versions, shared by all its connections.
#[derive(Debug)]
pub struct Versions {
    supported: VersionRange,
    current: AtomicU8,
    error: watch::Sender<Option<VersionError>>,
}

impl Versions {
    pub(super) fn new(NodeVersions { supported, current }: NodeVersions) -> Self {
        Self { supported, current: AtomicU8::new(current.0), error: watch::Sender::new(None) }
    }

    /// Switches to the formats of `version`, which must be that of a durable layout.
    pub fn raise(&self, version: ClusterVersion) {
        self.current.fetch_max(version.0, Ordering::Relaxed);
    }

    /// Returns the highest version that a durable layout of this node has had.
    pub fn current(&self) -> ClusterVersion {
        ClusterVersion(self.current.load(Ordering::Relaxed))
    }

    /// Returns a channel that has an error once a peer has shown that this node runs the wrong binary.
    pub fn error(&self) -> watch::Receiver<Option<VersionError>> {
        self.error.subscribe()
    }

    pub(super) fn get(&self) -> NodeVersions {
        NodeVersions { supported: self.supported, current: self.current() }
    }

    /// Returns whether this node can exchange messages with an authenticated peer.
    pub(super) fn accept(&self, peer: NodeVersions) -> bool {
        let own = self.get();
        if let Err(error) = own.check_against(peer) {
            self.error.send_replace(Some(error));
        }
        own.is_compatible_with(peer) && !own.is_ahead_of(peer)
    }
}
