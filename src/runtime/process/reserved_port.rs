//! Ports that are chosen now and bound later, by a node that is another process.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

/// Numbers tried for one UDP port. Of the thousands that the kernel picks from, few are in use.
const MAX_UDP_TRIES: usize = 32;

/// A port of 127.0.0.1 that a node can bind, and that the kernel gives to nobody who asks for any TCP port: as long as this
/// value lives and for a minute more (`TIME_WAIT`), in which a stopped cluster can start again.
///
/// It is a connection that was accepted on the port, without the listener.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    /// The accepted end comes first: the one that is closed first lingers.
    #[expect(dead_code, reason = "their end frees the port")]
    ends: [TcpStream; 2],
}

impl ReservedPort {
    /// This port; with 0 the kernel picks. Fails if somebody listens there.
    pub fn at(port: u16) -> io::Result<ReservedPort> {
        ReservedPort::of(TcpListener::bind((Ipv4Addr::LOCALHOST, port))?)
    }

    /// That of a listener on 127.0.0.1. Fails if the system has no socket or port left.
    #[expect(clippy::needless_pass_by_value, reason = "while it listens no node can")]
    pub fn of(listener: TcpListener) -> io::Result<ReservedPort> {
        let address = listener.local_addr()?;
        let dialled = TcpStream::connect(address)?;
        loop {
            // A client that waits for the node may have come first.
            let (accepted, from) = listener.accept()?;
            if from == dialled.local_addr()? {
                return Ok(ReservedPort { address, ends: [accepted, dialled] });
            }
        }
    }

    /// One that the kernel picks and that is free for UDP as well. UDP knows no reservations: this keeps off other local
    /// clusters, which choose in the same way, and no other program.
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

    /// Which it is.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel picks among some 7,000 ports: were these not reserved, it would pick one of each kind some 20 times.
    #[test]
    fn the_kernel_picks_no_port_that_is_reserved_or_just_was() {
        let mut reserved: Vec<ReservedPort> = (0..100).map(|_| ReservedPort::for_udp().unwrap()).collect();
        let addresses: Vec<SocketAddr> = reserved.iter().map(ReservedPort::address).collect();
        reserved.truncate(50);
        for _ in 0..3_000 {
            let picked = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
            assert!(!addresses.contains(&picked), "{picked}");
        }
    }

    #[test]
    fn a_node_can_listen_there_and_then_nobody_can_reserve_it() {
        let port = ReservedPort::at(0).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let _entered = runtime.enter();
        let _listener = crate::runtime::http::listen(port.address).unwrap();
        assert_eq!(ReservedPort::at(port.address.port()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_client_that_came_first_is_not_kept_waiting() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        let _port = ReservedPort::of(listener).unwrap();
        assert_eq!(io::Read::read(&mut client, &mut [0]).unwrap(), 0);
    }
}
