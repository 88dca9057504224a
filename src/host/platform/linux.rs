//! The calls that only Linux has.

use super::{Platform, Portable, ProcessIds, ProcessInfo};
use procfs::process::{Process, all_processes};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::process::{getpid, set_child_subreaper};
use socket2::Socket;
use std::fs::File;
use std::io::{self, IoSliceMut};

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

    fn process_table(&self) -> Vec<ProcessIds> {
        let stats = all_processes().into_iter().flatten().filter_map(|process| process.ok()?.stat().ok());
        stats.map(|stat| ProcessIds { pid: stat.pid, parent: stat.ppid, group: stat.pgrp }).collect()
    }

    fn adopt_orphans(&self) -> io::Result<()> {
        Ok(set_child_subreaper(Some(getpid()))?)
    }

    fn process(&self, pid: u32) -> Option<ProcessInfo> {
        let process = Process::new(pid.cast_signed()).ok()?;
        let stat = process.stat().ok()?;
        let status = process.status().ok()?;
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
}
