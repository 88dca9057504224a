//! CPU and memory usage of the load generator and of local node processes.

use crate::platform::{Usage, listening_processes, thread_cpu_nanos, usage};
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The PIDs of the node processes that are measured.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Processes(BTreeSet<u32>);

/// Resource usage at one instant.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// The sum over all measured nodes, or `None` if there are none.
    servers: Option<Usage>,
    /// For each measured node, the CPU time of each thread in nanoseconds.
    threads: Vec<BTreeMap<i32, u64>>,
    own_cpu_seconds: f64,
}

/// Resource usage during one stage. The server figures are `None` if no node is measured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StageUsage {
    pub(super) server_cpu_seconds: Option<f64>,
    /// Measured at the end of the stage.
    pub(super) server_anonymous_bytes: Option<u64>,
    pub(super) busiest_thread_share: Option<f64>,
    pub(super) own_cpu_seconds: f64,
}

impl Processes {
    /// Finds the processes that listen on the loopback addresses among `addresses`. Skips processes that cannot be
    /// inspected.
    pub(crate) fn listening_at(addresses: &[SocketAddr]) -> Processes {
        let ports: BTreeSet<u16> =
            addresses.iter().filter(|address| address.ip().is_loopback()).map(SocketAddr::port).collect();
        Processes(listening_processes(&ports))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Measures these processes and the current one. A process that has exited counts as zero.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let each = self.0.iter().map(|pid| usage(*pid).unwrap_or_default());
        let servers = each.reduce(|sum, usage| Usage {
            cpu_seconds: sum.cpu_seconds + usage.cpu_seconds,
            anonymous_bytes: sum.anonymous_bytes + usage.anonymous_bytes,
        });
        let threads = self.0.iter().map(|pid| thread_cpu_nanos(*pid)).collect();
        let own = clock_gettime(ClockId::ProcessCPUTime);
        Snapshot { servers, threads, own_cpu_seconds: own.tv_sec as f64 + own.tv_nsec as f64 / 1e9 }
    }
}

impl StageUsage {
    pub(crate) fn between(start: &Snapshot, end: &Snapshot) -> StageUsage {
        let servers = start.servers.zip(end.servers);
        let shares = start.threads.iter().zip(&end.threads).filter_map(|(start, end)| busiest_share(start, end));
        StageUsage {
            busiest_thread_share: shares.reduce(f64::max),
            server_cpu_seconds: servers.map(|(start, end)| end.cpu_seconds - start.cpu_seconds),
            server_anonymous_bytes: end.servers.map(|usage| usage.anonymous_bytes),
            own_cpu_seconds: end.own_cpu_seconds - start.own_cpu_seconds,
        }
    }
}

/// Returns the largest share of one thread in the CPU time that a process has used between two instants.
fn busiest_share(start: &BTreeMap<i32, u64>, end: &BTreeMap<i32, u64>) -> Option<f64> {
    let used = end.iter().map(|(thread, nanos)| nanos.saturating_sub(start.get(thread).copied().unwrap_or(0)));
    let busiest = used.clone().max().filter(|nanos| *nanos > 0)?;
    Some(busiest as f64 / used.sum::<u64>() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "only Linux finds the process of a socket")]
    fn only_a_local_listening_socket_identifies_a_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let found = Processes::listening_at(&[address]);
        assert_eq!(found.0, BTreeSet::from([std::process::id()]));
        assert!(found.snapshot().servers.unwrap().anonymous_bytes > 0);

        let connected = TcpStream::connect(address).unwrap();
        let remote = SocketAddr::new("192.0.2.1".parse().unwrap(), address.port());
        let none = Processes::listening_at(&[connected.local_addr().unwrap(), remote]);
        assert!(none.len() == 0 && none.snapshot().servers.is_none());
    }

    #[test]
    fn busiest_share_covers_only_the_stage_and_includes_new_threads() {
        let start = BTreeMap::from([(1, 900), (2, 0)]);
        assert_eq!(busiest_share(&start, &[(1, 910), (2, 20), (3, 10)].into()), Some(0.5));
        assert_eq!(busiest_share(&start, &start), None);
    }
}
