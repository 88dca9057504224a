//! The operating system calls of the load generator that only Linux has, and their portable fallbacks.

#[cfg(target_os = "linux")]
pub(super) use linux::{FineTimer, listening_processes, processor, thread_cpu_nanos, usage};
#[cfg(not(target_os = "linux"))]
pub(super) use portable::{FineTimer, listening_processes, processor, thread_cpu_nanos, usage};

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// User and system time since the process started.
    pub(super) cpu_seconds: f64,
    /// Resident memory that is not backed by a file.
    pub(super) anonymous_bytes: u64,
}

#[cfg(target_os = "linux")]
mod linux {
    use crate::platform::Usage;
    use procfs::net::TcpState;
    use procfs::process::{FDTarget, Process, all_processes};
    use procfs::{CpuInfo, Current};
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use std::collections::{BTreeMap, BTreeSet};
    use std::io;
    use std::time::Duration;
    use tokio::io::AsyncReadExt;
    use tokio::net::unix::pipe::Receiver;

    /// Returns the ids of the processes that listen on one of the TCP `ports` and that this user may inspect.
    pub(crate) fn listening_processes(ports: &BTreeSet<u16>) -> BTreeSet<u32> {
        let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
        let inodes: BTreeSet<u64> = sockets
            .filter(|socket| socket.state == TcpState::Listen && ports.contains(&socket.local_address.port()))
            .map(|socket| socket.inode)
            .collect();
        let listens = |process: &Process| {
            let mut descriptors = process.fd().into_iter().flatten().flatten();
            descriptors.any(|fd| matches!(fd.target, FDTarget::Socket(inode) if inodes.contains(&inode)))
        };
        let processes = all_processes().into_iter().flatten().flatten();
        processes.filter(listens).map(|process| process.pid.cast_unsigned()).collect()
    }

    /// Returns `None` if the process has exited or cannot be inspected.
    pub(crate) fn usage(pid: u32) -> Option<Usage> {
        let process = Process::new(pid.cast_signed()).ok()?;
        let stat = process.stat().ok()?;
        let status = process.status().ok()?;
        let cpu_seconds = (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64;
        Some(Usage { cpu_seconds, anonymous_bytes: status.rssanon.or(status.vmrss)? << 10 })
    }

    /// Returns the CPU time of each thread of a process, by thread id. Omits threads that cannot be inspected.
    pub(crate) fn thread_cpu_nanos(pid: u32) -> BTreeMap<i32, u64> {
        let threads = Process::new(pid.cast_signed()).and_then(|process| process.tasks());
        let threads = threads.into_iter().flatten().flatten();
        threads.filter_map(|thread| Some((thread.tid, thread.schedstat().ok()?.sum_exec_runtime))).collect()
    }

    /// Returns the model of the processor.
    pub(crate) fn processor() -> Option<String> {
        CpuInfo::current().ok()?.model_name(0).map(str::to_owned)
    }

    /// A `timerfd(2)` that is polled together with the sockets. Tokio's timers have only millisecond resolution, and a
    /// sleeping thread would preempt a local node every time it wakes.
    pub(crate) struct FineTimer(Receiver);

    impl FineTimer {
        pub(crate) fn new() -> io::Result<Self> {
            let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
            // A timerfd is read like a pipe, so Tokio's pipe type can wait on it without unsafe code.
            Receiver::from_owned_fd_unchecked(timer).map(Self)
        }

        pub(crate) async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
            // A zero duration would disarm the timer.
            let it_value = duration.max(Duration::from_nanos(1)).try_into().map_err(io::Error::other)?;
            let once = Itimerspec { it_value, it_interval: Timespec::default() };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
            self.0.read_u64().await.map(drop)
        }
    }
}

#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "on Linux, only the timer is tested"))]
mod portable {
    use crate::platform::Usage;
    use std::collections::{BTreeMap, BTreeSet};
    use std::io;
    use std::time::{Duration, Instant};

    /// The last part of a sleep, for which Tokio's timer is too coarse.
    const FINE_SLEEP: Duration = Duration::from_millis(2);

    pub(crate) fn listening_processes(_ports: &BTreeSet<u16>) -> BTreeSet<u32> {
        BTreeSet::new()
    }

    pub(crate) fn usage(_pid: u32) -> Option<Usage> {
        None
    }

    pub(crate) fn thread_cpu_nanos(_pid: u32) -> BTreeMap<i32, u64> {
        BTreeMap::new()
    }

    pub(crate) fn processor() -> Option<String> {
        None
    }

    /// A timer that ends each sleep on a blocking thread.
    pub(crate) struct FineTimer;

    impl FineTimer {
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        pub(crate) async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
            let due = Instant::now() + duration;
            if duration > FINE_SLEEP {
                tokio::time::sleep(duration - FINE_SLEEP).await;
            }
            let rest = move || std::thread::sleep(due.saturating_duration_since(Instant::now()));
            tokio::task::spawn_blocking(rest).await.map_err(io::Error::other)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::portable::FineTimer as PortableTimer;
    use super::*;
    use std::time::{Duration, Instant};

    async fn timed(sleep: impl Future<Output = std::io::Result<()>>) -> Duration {
        let began = Instant::now();
        tokio::time::timeout(Duration::from_secs(60), sleep).await.unwrap().unwrap();
        began.elapsed()
    }

    #[tokio::test]
    async fn sleep_lasts_at_least_the_requested_time() {
        let (mut native, mut portable) = (FineTimer::new().unwrap(), PortableTimer::new().unwrap());
        for duration in [5_000, 0, 100, 5_000].map(Duration::from_micros) {
            assert!(timed(native.sleep(duration)).await >= duration);
            assert!(timed(portable.sleep(duration)).await >= duration);
        }
    }
}
