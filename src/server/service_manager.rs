//! Tells systemd when the node is ready, so that `systemctl restart` waits for that.

use dunlin_runtime::handle::CoreHandle;
use sd_notify::NotifyState;
use std::time::Duration;

/// Delay between two checks of the readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports why the node is not ready, until it is. Has no effect without a service manager.
pub(crate) async fn report_readiness(core: CoreHandle) {
    let mut reported = String::new();
    while !core.status().ready {
        let reasons = core.status().reasons.join("; ");
        if reasons != reported {
            notify(&[NotifyState::Status(&format!("not ready: {reasons}"))]);
            reported = reasons;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    notify(&[NotifyState::Ready, NotifyState::Status("")]);
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify the service manager at NOTIFY_SOCKET");
    }
}
