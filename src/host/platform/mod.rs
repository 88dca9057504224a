//! The operating system calls that are not available on every supported system.
//!
//! Each method of [`Platform`] has a portable default that works on Linux and macOS. Linux overrides the defaults with
//! faster or more precise calls. No other server module makes a call that is specific to one system.
//!
//! Syncing needs no method: `File::sync_data` and `File::sync_all` use `F_FULLFSYNC` on macOS, where a plain `fsync`
//! leaves the data in the drive's cache.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use socket2::Socket;
use std::fs::File;
use std::io;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::LazyLock;

/// If this environment variable is set, a process on Linux uses the portable defaults. It exists for testing them.
pub const PORTABLE_VARIABLE: &str = "DUNLIN_PORTABLE";

/// The calls that depend on the operating system.
pub trait Platform: Sync {
    /// Extends `file` to `length` bytes and reserves disk space for them. The new bytes read as zeros.
    fn allocate(&self, file: &File, length: u64) -> io::Result<()> {
        portable::write_zeros(file, length)
    }

    /// Reads from the page cache without waiting for the disk, and returns the number of bytes read.
    ///
    /// Fails with `WouldBlock` if the data is not cached, and with `Unsupported` if the system or the file system has
    /// no such read.
    fn read_cached(&self, _file: &File, _buffer: &mut [u8], _offset: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Creates a file for writing that has no name until [`Self::name_file`], and that only its owner can read.
    ///
    /// Fails if the system or the file system of `directory` has no such files.
    fn create_unnamed_file(&self, _directory: &Path) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Gives a result of [`Self::create_unnamed_file`] a name. Fails if `path` exists.
    fn name_file(&self, _file: &File, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Limits the unsent data that the kernel buffers for each connection that `listener` accepts to about `bytes`.
    fn limit_unsent(&self, listener: &Socket, bytes: u32) -> io::Result<()> {
        // The send buffer also holds data that is in flight, so it needs more room.
        listener.set_send_buffer_size(2 * bytes as usize)
    }

    /// Stops the kernel from queuing further connections for `listener`. Their clients get no response until they try
    /// again, about a second later. The default does nothing.
    fn ignore_new_connections(&self, _listener: &Socket) -> io::Result<()> {
        Ok(())
    }

    /// Chooses the socket for each QUIC packet among the `sockets` sockets that share the port of `first`, numbered in
    /// the order of binding. If the destination connection id starts with `prefix`, its next byte modulo `sockets` is that
    /// number. All other packets go to `first`.
    ///
    /// Fails with `Unsupported` if the system cannot do this.
    fn steer_quic_packets(&self, _first: &UdpSocket, _prefix: [u8; 4], _sockets: u8) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Stops the kernel from merging consecutive datagrams of one sender (GRO), which it would steer as one packet.
    fn disable_receive_offload(&self, _socket: &UdpSocket) -> io::Result<()> {
        Ok(())
    }

    /// Returns a number that changes when the machine reboots. The default changes with every process, so that a
    /// reboot is never missed.
    fn boot_id(&self) -> u64 {
        portable::process_nonce()
    }

    /// Describes the process `pid`. Returns `None` if it has exited or cannot be inspected.
    fn process(&self, pid: u32) -> Option<ProcessInfo> {
        portable::process(pid)
    }

    /// Lowers [`ProcessInfo::peak_resident_bytes`] of a process to its resident memory. Fails if the process has exited or
    /// belongs to another user.
    fn reset_peak_memory(&self, _pid: u32) -> io::Result<()> {
        Ok(())
    }

    /// Lists the processes that this process can inspect.
    fn process_table(&self) -> Vec<ProcessIds> {
        portable::process_table().unwrap_or_default()
    }

    /// Makes this process the parent of each descendant whose own parent exits. The default does nothing.
    fn adopt_orphans(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the memory limit of this process's container or service in bytes, if it has one.
    fn memory_limit(&self) -> Option<u64> {
        None
    }

    /// Returns the number of file descriptors that this process has open.
    fn open_descriptors(&self) -> Option<u64> {
        Some(std::fs::read_dir("/dev/fd").ok()?.count() as u64)
    }
}

/// The position of a process in the process tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessIds {
    /// The id of the process.
    pub pid: i32,
    /// The id of its parent.
    pub parent: i32,
    /// The id of its process group.
    pub group: i32,
}

/// The state and resource usage of a process.
#[derive(Debug, Clone, PartialEq)]
pub struct ProcessInfo {
    /// The program and its arguments, separated by spaces.
    pub command: String,
    /// Whether a signal has stopped the process.
    pub is_stopped: bool,
    /// User and system time since the process started.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// The highest resident memory so far, or `resident_bytes` if the system does not report it.
    pub peak_resident_bytes: u64,
    /// Resident memory that is not backed by a file, or `resident_bytes` if the system does not report it.
    pub anonymous_bytes: u64,
}

/// The platform that has only the defaults.
#[derive(Debug)]
pub struct Portable;

impl Platform for Portable {}

/// The best platform for the target system.
#[cfg(target_os = "linux")]
pub const NATIVE: &dyn Platform = &linux::Linux;
/// The best platform for the target system.
#[cfg(not(target_os = "linux"))]
pub const NATIVE: &dyn Platform = &Portable;

/// Returns the platform of this process.
pub fn platform() -> &'static dyn Platform {
    static IS_PORTABLE: LazyLock<bool> = LazyLock::new(|| std::env::var_os(PORTABLE_VARIABLE).is_some());
    if *IS_PORTABLE { &Portable } else { NATIVE }
}
