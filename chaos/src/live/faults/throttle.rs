//! Limits the CPU time of a process by alternating SIGSTOP and SIGCONT.

use rustix::process::{Pid, Signal, kill_process};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Length of each stop: too short for the failure detector to suspect the node.
const STOPPED_TIME: Duration = Duration::from_millis(40);

/// Running time between stops: a fifth of the cycle.
const RUNNING_TIME: Duration = Duration::from_millis(10);

/// A running throttle. Dropping it resumes the process.
#[derive(Debug)]
pub(crate) struct Throttle {
    shutdown: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Starts throttling a process, which must outlive the throttle. A separate thread keeps the timing independent of
    /// the load.
    pub(crate) fn start(process: Pid) -> Result<Throttle, String> {
        let (ends, ended) = channel();
        let turns = move || {
            for (signal, length) in [(Signal::STOP, STOPPED_TIME), (Signal::CONT, RUNNING_TIME)].into_iter().cycle() {
                let signalled = kill_process(process, signal);
                if signalled.is_err() || ended.recv_timeout(length) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
            // The harness detects an exited process elsewhere.
            let _ = kill_process(process, Signal::CONT);
        };
        let thread = std::thread::Builder::new().name("throttle".into()).spawn(turns);
        let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Throttle { shutdown: Some(ends), thread: Some(thread) })
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.shutdown = None;
        if let Some(thread) = self.thread.take() {
            // Dropping the sender ends the thread, which returns nothing.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn is_stopped(child: &Child) -> bool {
        dunlin_host::platform::platform().process(child.id()).unwrap().is_stopped
    }

    #[test]
    fn throttle_stops_process_repeatedly_and_resumes_it_on_drop() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let throttle = Throttle::start(Pid::from_child(&child)).unwrap();
        for wanted in [true, false, true] {
            while is_stopped(&child) != wanted {
                std::thread::yield_now();
            }
        }
        drop(throttle);
        // Signal delivery is asynchronous.
        while is_stopped(&child) {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
