//! A process that gets little of the processor: stopped and let go on in short turns.

use rustix::process::{Pid, Signal, kill_process};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long it stands still each time: shorter than whatever takes a node for dead.
const STOPPED_TIME: Duration = Duration::from_millis(40);

/// How long it then runs: a fifth of the time.
const RUNNING_TIME: Duration = Duration::from_millis(10);

/// The turns. Dropped, the process goes on as it likes.
#[derive(Debug)]
pub(crate) struct Throttle {
    shutdown: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Begins with a process that must not end before this does. On a thread of its own: the harness has much to do.
    pub(crate) fn start(process: Pid) -> Result<Throttle, String> {
        let (ends, ended) = channel();
        let turns = move || {
            for (signal, length) in [(Signal::STOP, STOPPED_TIME), (Signal::CONT, RUNNING_TIME)].into_iter().cycle() {
                let signalled = kill_process(process, signal);
                if signalled.is_err() || ended.recv_timeout(length) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
            // Whether it still runs shows elsewhere.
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
            // It ends with the sender, and has nothing to say.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn state(child: &Child) -> char {
        procfs::process::Process::new(child.id().cast_signed()).unwrap().stat().unwrap().state
    }

    #[test]
    fn a_process_is_stopped_again_and_again_and_goes_on_in_the_end() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let throttle = Throttle::start(Pid::from_child(&child)).unwrap();
        for wanted in ['T', 'S', 'T'] {
            while state(&child) != wanted {
                std::thread::yield_now();
            }
        }
        drop(throttle);
        // The signal takes effect when the process is next looked at.
        while state(&child) != 'S' {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
