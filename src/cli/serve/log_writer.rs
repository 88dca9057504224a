//! Keeps a log output that nobody reads from stopping the node.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// How long a thread waits for its line to be written before the output counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of lines that wait for a stalled output. Further lines are dropped.
const MAX_QUEUED_LINES: usize = 4096;

/// Writes lines on its own thread. Unless the output is stalled, a write waits for that thread, so that a crash loses
/// no lines. Each write must be one whole line.
pub(super) struct LogWriter {
    queue: SyncSender<Line>,
    state: Arc<State>,
}

struct Line {
    bytes: Vec<u8>,
    /// Dropped when the line has been written.
    pending: SyncSender<()>,
}

#[derive(Default)]
struct State {
    is_stalled: AtomicBool,
    dropped: AtomicU64,
}

impl LogWriter {
    /// Starts the thread, which ends when the writer is dropped.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, lines) = mpsc::sync_channel(MAX_QUEUED_LINES);
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        std::thread::Builder::new().name("log-output".into()).spawn(move || write_lines(&lines, output, &shared))?;
        Ok(Self { queue, state })
    }
}

impl Write for &LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (pending, written) = mpsc::sync_channel(0);
        if self.queue.try_send(Line { bytes: bytes.to_vec(), pending }).is_err() {
            self.state.dropped.fetch_add(1, Ordering::Relaxed);
        } else if !self.state.is_stalled.load(Ordering::Relaxed)
            && written.recv_timeout(STALL_TIMEOUT) == Err(RecvTimeoutError::Timeout)
        {
            self.state.is_stalled.store(true, Ordering::Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines(lines: &Receiver<Line>, mut output: impl Write, state: &State) {
    while let Ok(first) = lines.recv() {
        for line in std::iter::once(first).chain(lines.try_iter()) {
            // There is no other place to report a closed or full output.
            let _ = output.write_all(&line.bytes);
            drop(line.pending);
        }
        let dropped = state.dropped.swap(0, Ordering::Relaxed);
        // This thread must not wait for its own line, so the stall lasts until that line is written.
        state.is_stalled.store(dropped > 0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::error!(dropped, "log lines were dropped, because standard error was blocked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks each write until the test receives it.
    struct Output(SyncSender<()>);

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn every_line_for_a_stalled_output_is_queued_or_counted() {
        let (sender, written) = mpsc::sync_channel(0);
        let writer = LogWriter::start(Output(sender)).unwrap();
        for _ in 0..2 * MAX_QUEUED_LINES {
            (&writer).write_all(b"line\n").unwrap();
        }
        let dropped = usize::try_from(writer.state.dropped.load(Ordering::Relaxed)).unwrap();
        drop(writer);
        assert!((1..=MAX_QUEUED_LINES).contains(&dropped));
        assert_eq!(written.iter().count() + dropped, 2 * MAX_QUEUED_LINES);
    }
}
