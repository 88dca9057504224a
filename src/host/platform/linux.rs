//! The calls that only Linux has.

use super::{Platform, Portable, ProcessIds, ProcessInfo};
use nix::libc::{
    BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_K, BPF_LD, BPF_LDX, BPF_MOD,
    BPF_RET, BPF_W, sock_filter, sock_fprog,
};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{AttachReusePortCbpf, UdpGroSegment};
use procfs::process::{Process, all_processes};
use rustix::fs::{AtFlags, CWD, FallocateFlags, Mode, OFlags, fallocate, linkat};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::process::{getpid, set_child_subreaper};
use socket2::{SockFilter, Socket};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::path::Path;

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

    fn create_unnamed_file(&self, directory: &Path) -> io::Result<File> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        Ok(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    fn name_file(&self, file: &File, path: &Path) -> io::Result<()> {
        Ok(linkat(CWD, format!("/proc/self/fd/{}", file.as_raw_fd()), CWD, path, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn limit_unsent(&self, listener: &Socket, bytes: u32) -> io::Result<()> {
        listener.set_tcp_notsent_lowat(bytes).or_else(|_| Portable.limit_unsent(listener, bytes))
    }

    fn ignore_new_connections(&self, listener: &Socket) -> io::Result<()> {
        const TCP_FLAGS_OFFSET: u32 = 13;
        const SYN: u32 = 0x02;
        // A connection whose handshake ends later inherits the filter, so it must pass all other packets.
        listener.attach_filter(&[
            SockFilter::new((BPF_LD | BPF_B | BPF_ABS) as u16, 0, 0, TCP_FLAGS_OFFSET),
            SockFilter::new((BPF_JMP | BPF_JSET | BPF_K) as u16, 0, 1, SYN),
            SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, 0),
            SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, u32::MAX),
        ])
    }

    fn steer_quic_packets(&self, first: &UdpSocket, prefix: [u8; 4], sockets: u8) -> io::Result<()> {
        let attach = |program: &mut [sock_filter]| {
            let program = sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
            setsockopt(first, AttachReusePortCbpf, &program)
        };
        // Linux rejects an empty program. A sandbox that ignores the option would deliver packets to arbitrary sockets.
        if attach(&mut []).is_ok() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(attach(&mut steering_program(prefix, sockets))?)
    }

    fn disable_receive_offload(&self, socket: &UdpSocket) -> io::Result<()> {
        match setsockopt(socket, UdpGroSegment, &false) {
            // Kernels before 5.0 have no GRO for UDP.
            Err(nix::Error::ENOPROTOOPT) => Ok(()),
            result => Ok(result?),
        }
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

    fn reset_peak_memory(&self, pid: u32) -> io::Result<()> {
        // See proc_pid_clear_refs(5).
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
    }

    fn memory_limit(&self) -> Option<u64> {
        let mut limits = Vec::new();
        for group in Process::myself().ok()?.cgroups().ok()?.0 {
            let (root, file) = if group.hierarchy == 0 {
                ("/sys/fs/cgroup", "memory.max")
            } else if group.controllers.iter().any(|controller| controller == "memory") {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            } else {
                continue;
            };
            for ancestor in Path::new(&group.pathname).ancestors() {
                if let Ok(text) = std::fs::read_to_string(format!("{root}{}/{file}", ancestor.display()))
                    && let Ok(limit) = text.trim().parse::<u64>()
                {
                    limits.push(limit);
                }
            }
        }
        limits.into_iter().min()
    }

    fn open_descriptors(&self) -> Option<u64> {
        Some(Process::myself().ok()?.fd_count().ok()? as u64)
    }
}

/// Returns the classic BPF program of [`Platform::steer_quic_packets`]. Its input is the UDP payload, whose layout is
/// that of RFC 8999. A load beyond the end of a packet returns socket 0.
fn steering_program(prefix: [u8; 4], sockets: u8) -> [sock_filter; 10] {
    const LONG_HEADER_BIT: u32 = 0x80;
    const SHORT_HEADER_ID_OFFSET: u32 = 1;
    const LONG_HEADER_ID_OFFSET: u32 = 6;
    let statement = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let skip_unless = |test: u32, k, skipped| sock_filter { jf: skipped, ..statement(BPF_JMP | test | BPF_K, k) };
    [
        // Load the offset of the destination connection id into the index register.
        statement(BPF_LDX | BPF_IMM, SHORT_HEADER_ID_OFFSET),
        statement(BPF_LD | BPF_B | BPF_ABS, 0),
        skip_unless(BPF_JSET, LONG_HEADER_BIT, 1),
        statement(BPF_LDX | BPF_IMM, LONG_HEADER_ID_OFFSET),
        // If the id starts with the prefix, its next byte selects the socket.
        statement(BPF_LD | BPF_W | BPF_IND, 0),
        skip_unless(BPF_JEQ, u32::from_be_bytes(prefix), 3),
        statement(BPF_LD | BPF_B | BPF_IND, prefix.len() as u32),
        statement(BPF_ALU | BPF_MOD | BPF_K, sockets.into()),
        statement(BPF_RET | BPF_A, 0),
        statement(BPF_RET | BPF_K, 0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::SockRef;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    #[test]
    fn listener_that_ignores_new_connections_keeps_the_queued_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut queued = TcpStream::connect(address).unwrap();
        Linux.ignore_new_connections(&SockRef::from(&listener)).unwrap();
        let late = TcpStream::connect_timeout(&address, Duration::from_millis(50));
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::TimedOut);

        queued.write_all(b"request").unwrap();
        let mut received = [0; 7];
        listener.accept().unwrap().0.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"request");
    }
}
