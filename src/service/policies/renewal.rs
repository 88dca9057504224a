//! Renews the lease on a node's users and tokens while it reaches a majority (lease rule).

use crate::auth::{Authenticator, Renewals};
use dunlin_core::control::{PolicyQuorum, View};
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_model::base::majority;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Interval between renewals. An outage that is shorter than the rest of the lease refuses nobody.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// Renews the lease of `authenticator` while authentication is on. Returns when the control thread has exited.
pub async fn renew_lease(
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
    mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
) -> Option<()> {
    let lease = authenticator.lease();
    let is_due =
        |cluster: &Arc<ClusterSnapshot>| authenticator.rules().requires_authentication && has_majority(&cluster.view);
    loop {
        if !is_due(&cluster.borrow()) {
            lease.set_renewals(Renewals::Stopped);
            cluster.wait_for(is_due).await.ok()?;
            lease.set_renewals(Renewals::Expected);
        }
        let started = Instant::now();
        if control.confirm_policies_on(PolicyQuorum::Renewal, Vec::new()).await == Some(Ok(())) {
            lease.renew(started);
            lease.set_renewals(Renewals::Expected);
        } else {
            lease.set_renewals(Renewals::Stopped);
        }
        next_tick(RENEWAL_INTERVAL).await;
    }
}

/// Returns whether enough nodes seem to be up for a [`PolicyQuorum::Renewal`].
fn has_majority(view: &View) -> bool {
    view.layouts.versions.iter().any(|layout| {
        let living = || layout.nodes.iter().filter(|node| !view.layouts.declared_dead(node.id));
        living().filter(|node| view.is_up(node.id)).count() >= majority(living().count())
    })
}
