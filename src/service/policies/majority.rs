//! Keeps a node without a majority from trusting users and tokens that may have been revoked (cut-off rule).

use crate::auth::Authenticator;
use dunlin_core::control::View;
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_model::base::majority;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a node without a majority still trusts its users and tokens. A short outage then refuses nobody.
const CUT_OFF_DELAY: Duration = Duration::from_secs(10);

/// Interval between renewals of that trust.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Renews the trust of `authenticator` in its rules while this node has a majority. Returns when the control thread has exited.
pub async fn follow_majority(
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
    mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
) -> Option<()> {
    loop {
        authenticator.trust_for(CUT_OFF_DELAY);
        next_tick(RENEWAL_INTERVAL).await;
        loop {
            cluster.wait_for(|cluster| has_majority(&cluster.view)).await.ok()?;
            if !authenticator.is_cut_off() {
                break;
            }
            // After a pause of the process, the view is outdated until this has failed. Peers with full disks send their
            // policies too, although they cannot confirm that they have saved them.
            if control.refresh_policies().await?.is_ok() || has_majority(&cluster.borrow().view) {
                break;
            }
        }
    }
}

/// One live layout is enough, because a majority of each has saved every acknowledged revocation.
fn has_majority(view: &View) -> bool {
    view.layouts.versions.iter().any(|layout| {
        let living = || layout.nodes.iter().filter(|node| !view.layouts.declared_dead(node.id));
        living().filter(|node| view.is_up(node.id)).count() >= majority(living().count())
    })
}
