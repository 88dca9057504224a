//! The calls that only Linux has.

use super::{FineTimer, Platform, Portable, ProcessInfo};
use futures_util::future::BoxFuture;
use procfs::net::TcpState;
use procfs::process::{FDTarget, Process, all_processes};
use procfs::{CpuInfo, Current};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use socket2::Socket;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

pub(super) struct Linux;

impl Platform for Linux {
    fn allocate(&self, file: &File, length: u64) -> io::Result<()> {
        match fallocate(file, FallocateFlags::empty(), 0, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Portable.allocate(file, length),
            result => Ok(result?),
        }
    }

    fn read_cached(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Err(io::ErrorKind::Unsupported.into()),
            result => Ok(result?),
        }
    }

    fn limit_unsent(&self, listener: &Socket, bytes: u32) -> io::Result<()> {
        listener.set_tcp_notsent_lowat(bytes).or_else(|_| Portable.limit_unsent(listener, bytes))
    }

    fn boot_id(&self) -> u64 {
        let id = procfs::sys::kernel::random::boot_id();
        id.map_or_else(|_| Portable.boot_id(), |id| xxhash_rust::xxh3::xxh3_64(id.as_bytes()))
    }

    fn process(&self, pid: u32) -> Option<ProcessInfo> {
        let process = Process::new(pid.cast_signed()).ok()?;
        let (stat, status) = (process.stat().ok()?, process.status().ok()?);
        Some(ProcessInfo {
            command: process.cmdline().ok()?.join(" "),
            is_stopped: stat.state == 'T',
            cpu_seconds: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
            // A zombie has no memory figures.
            resident_bytes: status.vmrss? << 10,
            peak_resident_bytes: status.vmhwm.or(status.vmrss)? << 10,
            anonymous_bytes: status.rssanon.or(status.vmrss)? << 10,
        })
    }

    fn open_descriptors(&self) -> Option<u64> {
        Some(Process::myself().ok()?.fd_count().ok()? as u64)
    }

    /// Skips processes that this user may not inspect.
    fn listening_processes(&self, ports: &BTreeSet<u16>) -> BTreeSet<u32> {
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

    fn processor(&self) -> String {
        let cpus = CpuInfo::current().ok();
        cpus.as_ref().and_then(|cpus| cpus.model_name(0)).map_or_else(|| Portable.processor(), str::to_owned)
    }

    fn fine_timer(&self) -> io::Result<Box<dyn FineTimer>> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // A timerfd is read like a pipe, so Tokio's pipe type can wait on it without unsafe code.
        Ok(Box::new(TimerFd(Receiver::from_owned_fd_unchecked(timer)?)))
    }
}

/// A `timerfd(2)` that is polled together with the sockets. A sleeping thread would instead preempt a local node every
/// time it wakes.
struct TimerFd(Receiver);

impl FineTimer for TimerFd {
    fn sleep(&mut self, duration: Duration) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            // A zero duration would disarm the timer.
            let it_value = duration.max(Duration::from_nanos(1)).try_into().map_err(io::Error::other)?;
            let once = Itimerspec { it_value, it_interval: Timespec::default() };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
            self.0.read_u64().await.map(drop)
        })
    }
}
