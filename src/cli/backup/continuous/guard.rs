//! Notices that another program has changed the files that the next restore point builds on.

use super::directory::FileName;
use super::points::Points;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::SystemTime;
use tokio::sync::watch;

/// The files are checked at least once in this many restore points. Checking a large directory each time would be slow.
const POINTS_PER_CHECK: u64 = 6;

pub(super) struct FileGuard<'a> {
    points: &'a Points,
    /// Becomes true before the last restore point.
    stopping: watch::Receiver<bool>,
    /// The modification time of the directory after the last file was added.
    directory_modified: Option<SystemTime>,
    /// The size and modification time of each needed file, when it was first seen.
    seen: BTreeMap<FileName, (u64, SystemTime)>,
}

impl<'a> FileGuard<'a> {
    pub(super) fn new(points: &'a Points, stopping: watch::Receiver<bool>) -> Self {
        FileGuard { points, stopping, directory_modified: None, seen: BTreeMap::new() }
    }

    /// Fails if `point` is not the last restore point, or a file that it needs was deleted or changed.
    pub(super) fn check(&mut self, point: FileName) -> io::Result<()> {
        let is_due = point.number.is_multiple_of(POINTS_PER_CHECK) || *self.stopping.borrow();
        if !is_due && self.directory_modified == Some(self.points.directory().metadata()?.modified()?) {
            return Ok(());
        }
        let seen = std::mem::take(&mut self.seen);
        for name in self.points.check_names(point)? {
            let current = self.remember(name)?;
            if seen.get(&name).is_some_and(|earlier| *earlier != current) {
                return Err(io::Error::new(ErrorKind::InvalidData, format!("another program has changed {name}")));
            }
        }
        Ok(())
    }

    /// Notes a file that the backup has just added.
    pub(super) fn add(&mut self, name: FileName) -> io::Result<()> {
        self.directory_modified = Some(self.points.directory().metadata()?.modified()?);
        self.remember(name).map(drop)
    }

    fn remember(&mut self, name: FileName) -> io::Result<(u64, SystemTime)> {
        let metadata = self.points.directory().join(name.to_string()).metadata()?;
        let state = (metadata.len(), metadata.modified()?);
        self.seen.insert(name, state);
        Ok(state)
    }
}
