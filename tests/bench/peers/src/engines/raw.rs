//! Raw file I/O without an index, as a lower bound on the cost of a put or a get.

use crate::data::Values;
use crate::engine::{Committer, Durable, Engine};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Space is preallocated in steps of this size, so that most syncs need not update the file length.
pub const RESERVED_BYTES: u64 = 64 << 20;

/// The driver side, which computes a record's offset from its key number.
pub struct Raw {
    file: Arc<File>,
    record_bytes: usize,
}

/// An append-only file with preallocation.
pub struct Appender {
    pub file: Arc<File>,
    pub at: u64,
    pub reserved: u64,
    pub durable: Durable,
}

impl Appender {
    /// Opens the file `name` and continues at the end offset saved by the last close.
    pub fn open(directory: &Path, name: &str, durable: Durable) -> Appender {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(directory.join(name));
        let file = Arc::new(file.expect("cannot open the file"));
        let at = std::fs::read_to_string(directory.join("end")).ok().and_then(|end| end.parse().ok()).unwrap_or(0);
        Appender { file, at, reserved: at, durable }
    }

    /// Appends `bytes` in one write, and syncs if every commit must be durable.
    pub fn append(&mut self, bytes: &[u8]) {
        let end = self.at + bytes.len() as u64;
        if end > self.reserved {
            let more = RESERVED_BYTES.max(bytes.len() as u64);
            fallocate(&self.file, FallocateFlags::empty(), self.reserved, more).expect("cannot preallocate space");
            self.reserved += more;
        }
        self.file.write_all_at(bytes, self.at).expect("cannot write the file");
        self.at = end;
        if self.durable == Durable::EachCommit {
            self.file.sync_data().expect("cannot sync the file");
        }
    }

    /// Truncates the preallocated space, syncs the file and saves its end offset.
    pub fn close(self, directory: &Path) {
        self.file.set_len(self.at).expect("cannot truncate the file");
        self.file.sync_all().expect("cannot sync the file");
        std::fs::write(directory.join("end"), self.at.to_string()).expect("cannot save the end offset");
    }
}

/// The committer side.
pub struct RawCommitter {
    appender: Appender,
    directory: std::path::PathBuf,
}

impl Engine for Raw {
    type Committer = RawCommitter;

    fn open(directory: &Path, durable: Durable, values: &Values) -> (Self, RawCommitter) {
        let appender = Appender::open(directory, "raw", durable);
        let engine = Raw { file: Arc::clone(&appender.file), record_bytes: values.of(0).len() };
        (engine, RawCommitter { appender, directory: directory.to_owned() })
    }

    fn prepare(&mut self, number: u64, values: &Values) -> Vec<u8> {
        values.of(number)
    }

    fn publish(&mut self, (): ()) {}

    fn reader<'a>(&'a self, values: &'a Values) -> impl FnMut(u64) -> bool + 'a {
        move |number| {
            let mut value = vec![0; self.record_bytes];
            let at = number * self.record_bytes as u64;
            self.file.read_exact_at(&mut value, at).is_ok() && values.fits(number, &value)
        }
    }
}

impl Committer for RawCommitter {
    type Put = Vec<u8>;
    type Done = ();

    fn commit(&mut self, batch: Vec<Vec<u8>>) -> Vec<()> {
        self.appender.append(&batch.concat());
        vec![(); batch.len()]
    }

    fn close(self) {
        self.appender.close(&self.directory);
    }
}
