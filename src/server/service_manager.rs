//! Tells systemd when the node is ready, so that `systemctl restart` waits for that.

use dunlin_runtime::handle::CoreHandle;
use socket2::{Domain, SockAddr, Socket, Type};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

/// Delay between two checks of the readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports why the node is not ready, until it is. Has no effect without a service manager.
pub(crate) async fn report_readiness(core: CoreHandle) {
    let mut reported = String::new();
    while !core.status().ready {
        let reasons = core.status().reasons.join("; ");
        if reasons != reported {
            notify(&format!("STATUS=not ready: {reasons}\n"));
            reported = reasons;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    notify("READY=1\nSTATUS=\n");
}

fn notify(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(socket.into_vec(), state)
    {
        tracing::warn!(%error, "cannot notify the service manager at NOTIFY_SOCKET");
    }
}

/// Implements sd_notify(3), in which `@` stands for the zero byte that starts an abstract address.
fn send(mut address: Vec<u8>, state: &str) -> io::Result<()> {
    if let Some(first @ b'@') = address.first_mut() {
        *first = 0;
    }
    let address = SockAddr::unix(OsStr::from_bytes(&address))?;
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(state.as_bytes(), &address).map(drop)
}
