//! The control plane of a node: membership, layouts, policies, the cluster time and the rollback check.
//!
//! ```text
//!  gossip, links ------> +-------------------------+ ----> send (best effort)
//!  operator requests --> |  Control                | ----> persist
//!  shard progress -----> |    Detector             | ----> View, for the shards
//!  persisted, tick ----> |    LayoutReplicator     | ----> responses, events
//!                        |    PolicyReplicator     |
//!                        |    TimeSync             |
//!                        |    RunTracker           |
//!                        +-------------------------+
//! ```
//!
//! [`Control`] is a state machine that runs next to the data plane in [`crate::node`] and does not depend on it. The
//! driver passes each new [`View`] to the shards, and passes the shards' progress reports back.

mod actor_gc;
mod cluster_time;
mod layouts;
mod owners;
mod plane;
mod policies;
mod progress;
mod round_trips;
mod runs;
mod slow_nodes;
mod time_rounds;
mod time_sync;
mod trust;
mod upgrade;
mod view;

#[cfg(test)]
mod tests;

pub use actor_gc::ActorGcMode;
pub use cluster_time::{ClusterTime, MAX_SKEW_MS};
pub use layouts::{
    ApplyError, Confirmation, DiskLoss, LayoutEffect, LayoutEvent, LayoutFreshness, LayoutInput, LayoutProgress,
    LayoutReplicator, LayoutState, LayoutStateError, LayoutTimings, LiveLayouts, MAX_LIVE_LAYOUTS, TransferMode,
};
pub use owners::{OwnerTable, Owners};
pub(crate) use owners::{Ownership, ReadQuorum};
pub use plane::{Control, ControlEffect, ControlInput};
pub use policies::{POLICY_LEASE, PolicyEffect, PolicyInput, PolicyQuorum, PolicyReplicator, RESPONSIVE_TIME};
pub use runs::{AppendedRecords, ModeConflict, Removal, RunHistory, RunInput, StoreCheck};
pub use trust::{
    AuthorityOrigin, CertificateRisk, Credentials, Members, PeerCertificate, PeerTrust, REVOCATION_DELAY, Rejection,
    TrustEffect, TrustError, TrustInput,
};
pub use upgrade::{UpgradeError, upgrade_target};
pub use view::{PeerState, View};
