//! The socket on which a node accepts clients.

use socket2::SockRef;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog, equal to Linux's default `net.core.somaxconn`. A burst of clients overflows Tokio's default of
/// 128, and each dropped connection attempt is retried only after a second.
pub const BACKLOG: u32 = 4096;

/// Binds a listener with a large backlog. `[::]` also accepts IPv4, and only IPv4 on a system without IPv6. Must be
/// called within a Tokio runtime.
pub fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let is_dual_stack = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() } {
        Err(_) if is_dual_stack => return listen((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        socket => socket?,
    };
    if is_dual_stack {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Lets a restarted node bind while its previous connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn backlog_holds_a_burst_of_connections() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let listener = super::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        for _ in 0..allowed.trim().parse::<u32>().unwrap().min(300) {
            // A closed connection stays in the backlog. If the backlog were full, this would time out.
            std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(30)).unwrap();
        }
    }
}
