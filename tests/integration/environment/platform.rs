//! Each test runs against both the native platform and the portable defaults.

use dunlin_host::platform::{NATIVE, Platform, Portable, ProcessInfo};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PLATFORMS: [&dyn Platform; 2] = [NATIVE, &Portable];

#[test]
fn allocation_appends_zeros_and_keeps_the_contents() {
    for platform in PLATFORMS {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"abc", 0).unwrap();
        let length = (1 << 20) + 5;
        platform.allocate(&file, length).unwrap();
        assert_eq!(file.metadata().unwrap().len(), length);
        let mut bytes = vec![1; length as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes.starts_with(b"abc") && bytes[3..].iter().all(|byte| *byte == 0));
    }
}

#[test]
fn cached_read_returns_the_data_or_asks_for_a_blocking_read() {
    for platform in PLATFORMS {
        let (file, mut buffer) = (tempfile::tempfile().unwrap(), [0; 2]);
        file.write_all_at(b"abc", 0).unwrap();
        match platform.read_cached(&file, &mut buffer, 1) {
            Ok(read) => assert_eq!(&buffer[..read], b"bc"),
            Err(error) => assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Unsupported), "{error}"),
        }
    }
}

#[test]
fn kernel_buffers_little_for_a_client_that_does_not_read() {
    for platform in PLATFORMS {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        platform.limit_unsent(&socket2::SockRef::from(&listener), 16 << 10).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        let buffered: usize = std::iter::from_fn(|| accepted.write(&[0; 4096]).ok()).sum();
        // This includes the client's receive buffer. Without a limit, Linux buffers more than 2 MiB.
        assert!((1..1 << 20).contains(&buffered), "{buffered}");
    }
}

#[test]
fn boot_id_is_constant_within_a_process() {
    assert_eq!(PLATFORMS.map(|platform| platform.boot_id()), PLATFORMS.map(|platform| platform.boot_id()));
}

#[test]
fn process_is_described_until_it_exits() {
    for platform in PLATFORMS {
        let own = platform.process(std::process::id()).unwrap();
        assert!(own.peak_resident_bytes >= own.resident_bytes && own.resident_bytes > 1 << 20, "{own:?}");
        assert!(own.anonymous_bytes > 0 && !own.is_stopped, "{own:?}");

        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let (pid, id) = (Pid::from_child(&child), child.id());
        let wait_until = |condition: fn(Option<ProcessInfo>) -> bool| {
            let started = Instant::now();
            while !condition(platform.process(id)) {
                assert!(started.elapsed() < Duration::from_secs(120), "{:?}", platform.process(id));
            }
        };
        wait_until(|process| process.is_some_and(|process| process.command == "sleep 600"));
        kill_process(pid, Signal::STOP).unwrap();
        wait_until(|process| process.is_some_and(|process| process.is_stopped));
        child.kill().unwrap();
        // The child is a zombie until `wait`.
        wait_until(|process| process.is_none());
        child.wait().unwrap();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux records the peak")]
fn peak_memory_outlasts_the_allocation_until_it_is_reset() {
    const BYTES: u64 = 40_000_000;
    let script = format!("printf -v text %{BYTES}s; unset text; echo; read");
    let mut child =
        Command::new("bash").args(["-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let before = NATIVE.process(child.id()).unwrap();
    NATIVE.reset_peak_memory(child.id()).unwrap();
    let after = NATIVE.process(child.id()).unwrap();
    // This closes the child's input, which ends it.
    child.wait().unwrap();
    assert!(before.peak_resident_bytes > before.resident_bytes + BYTES / 2, "{before:?}");
    assert!(after.peak_resident_bytes < after.resident_bytes + BYTES / 2, "{after:?}");
}

#[test]
fn open_descriptors_are_counted() {
    let files: Vec<File> = (0..20).map(|_| tempfile::tempfile().unwrap()).collect();
    for platform in PLATFORMS {
        assert!(platform.open_descriptors().unwrap() > files.len() as u64);
    }
}
