//! Keeps a node without a majority from trusting users and tokens that may have been revoked (cut-off rule).

use crate::auth::Authenticator;
use dunlin_core::control::View;
use dunlin_model::base::majority;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a node without a majority still trusts its users and tokens. A short outage then refuses nobody.
const CUT_OFF_DELAY: Duration = Duration::from_secs(10);

/// Tells `authenticator` whether this node is cut off. Returns when the control thread has exited.
pub async fn follow_majority(
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
    mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
) -> Option<()> {
    loop {
        wait_for(&mut cluster, |view| !has_majority(view)).await?;
        if let Ok(regained) = timeout(CUT_OFF_DELAY, wait_for(&mut cluster, has_majority)).await {
            regained?;
            continue;
        }
        authenticator.mark_cut_off();
        wait_for(&mut cluster, has_majority).await?;
        // Peers with full disks send their policies too, although they cannot confirm that they have saved them.
        if let Err(error) = control.refresh_policies().await? {
            tracing::debug!(%error, "too few nodes have confirmed their policies");
        }
        authenticator.mark_reconnected();
    }
}

async fn wait_for(cluster: &mut watch::Receiver<Arc<ClusterSnapshot>>, condition: fn(&View) -> bool) -> Option<()> {
    cluster.wait_for(|cluster| condition(&cluster.view)).await.ok().map(drop)
}

/// One live layout is enough, because a majority of each has saved every acknowledged revocation.
fn has_majority(view: &View) -> bool {
    view.layouts.versions.iter().any(|layout| {
        let living = || layout.nodes.iter().filter(|node| !view.layouts.declared_dead(node.id));
        living().filter(|node| view.is_up(node.id)).count() >= majority(living().count())
    })
}
