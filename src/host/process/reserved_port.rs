//! Reserves ports that a node in another process will bind later.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

/// Number of attempts to find a port that is also free for UDP.
const MAX_UDP_TRIES: usize = 32;

/// A port on 127.0.0.1 that a node can bind, but that the kernel does not assign as an ephemeral TCP port.
///
/// The reservation is a connection that was accepted on the port, with the listener closed. It lasts until a minute
/// after this value is dropped (`TIME_WAIT`), which lets a stopped cluster restart on the same ports.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    /// The accepted end is dropped first, so that it is the one that enters `TIME_WAIT`.
    #[expect(dead_code, reason = "held to keep the port reserved")]
    ends: [TcpStream; 2],
}

impl ReservedPort {
    /// Reserves `port`, or a port chosen by the kernel if it is 0. Fails if the port has a listener.
    pub fn at(port: u16) -> io::Result<ReservedPort> {
        ReservedPort::of(TcpListener::bind((Ipv4Addr::LOCALHOST, port))?)
    }

    /// Reserves the port of a listener on 127.0.0.1 and closes the listener.
    #[expect(clippy::needless_pass_by_value, reason = "the listener must be closed before a node can bind the port")]
    pub fn of(listener: TcpListener) -> io::Result<ReservedPort> {
        let address = listener.local_addr()?;
        let dialled = TcpStream::connect(address)?;
        loop {
            // A client that is waiting for the node may have connected first.
            let (accepted, from) = listener.accept()?;
            if from == dialled.local_addr()? {
                return Ok(ReservedPort { address, ends: [accepted, dialled] });
            }
        }
    }

    /// Reserves a port that is currently also free for UDP. UDP ports cannot be reserved, so this only prevents
    /// conflicts with other users of this function.
    pub fn for_udp() -> io::Result<ReservedPort> {
        for _ in 0..MAX_UDP_TRIES {
            let port = ReservedPort::at(0)?;
            match UdpSocket::bind(port.address) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                bound => return bound.map(|_| port),
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// Returns the reserved address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel chooses among about 7,000 ports. Without the reservation it would pick about 20 held and 20 released
    /// ones.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "depends on how Linux picks ports")]
    fn kernel_skips_reserved_and_recently_released_ports() {
        let mut reserved: Vec<ReservedPort> = (0..100).map(|_| ReservedPort::for_udp().unwrap()).collect();
        let addresses: Vec<SocketAddr> = reserved.iter().map(ReservedPort::address).collect();
        reserved.truncate(50);
        for _ in 0..3_000 {
            let picked = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
            assert!(!addresses.contains(&picked), "{picked}");
        }
    }

    #[test]
    fn node_can_bind_a_reserved_port_which_prevents_new_reservations() {
        let port = ReservedPort::at(0).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let _entered = runtime.enter();
        let _listener = crate::process::listener::listen(port.address).unwrap();
        assert_eq!(ReservedPort::at(port.address.port()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn client_that_connected_first_is_disconnected() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        let _port = ReservedPort::of(listener).unwrap();
        assert_eq!(io::Read::read(&mut client, &mut [0]).unwrap(), 0);
    }
}
