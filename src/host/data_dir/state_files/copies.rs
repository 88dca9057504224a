//! Reads and replaces the two copies of a state file, and chooses between them.

use super::damage::{Damage, Defect, StateError};
use super::table::{FileSpec, Loss};
use super::trailer::{Catalog, Owner, Trailer};
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName};

/// A longer file counts as corrupt. The largest file holds the policies, which have at most 14 MiB before escaping.
const MAX_FILE_BYTES: usize = 256 << 20;

/// The bytes of one copy, or the reason that there are none.
pub(super) type RawCopy = Result<Vec<u8>, Defect>;

/// The result of comparing the copies of one file.
pub(super) struct Reading {
    /// The JSON object in the newest usable copy.
    pub(super) value: Option<String>,
    /// The trailer of that copy.
    pub(super) trailer: Option<Trailer>,
    pub(super) defects: [Option<Defect>; 2],
    /// Whether the copies differ. An interrupted write causes that without any defect.
    pub(super) copies_differ: bool,
}

impl Reading {
    pub(super) fn new(spec: &FileSpec, copies: &[RawCopy; 2], owner: Option<Owner>, catalog: &Catalog) -> Reading {
        let [first, second] = copies;
        let mut reading = Reading { value: None, trailer: None, defects: [None, None], copies_differ: first != second };
        let lowest = catalog.get(spec.name);
        if lowest.is_none() && copies.iter().all(|copy| *copy == Err(Defect::Missing)) {
            return reading;
        }
        for (copy, defect) in copies.iter().zip(&mut reading.defects) {
            match copy.as_deref().map_err(Defect::clone).and_then(Trailer::decode) {
                Err(found) => *defect = Some(found),
                Ok((trailer, _)) if trailer.name != spec.name || Some(trailer.owner) != owner => {
                    *defect = Some(Defect::Misplaced);
                }
                Ok((trailer, value)) => {
                    if lowest.is_some_and(|lowest| trailer.generation < *lowest) {
                        *defect = Some(Defect::Outdated);
                    }
                    let is_usable = defect.is_none() || !matches!(spec.loss, Loss::Fatal | Loss::KeepAsMarker);
                    if is_usable && reading.trailer.as_ref().is_none_or(|best| best.generation < trailer.generation) {
                        reading.value = Some(value);
                        reading.trailer = Some(trailer);
                    }
                }
            }
        }
        reading
    }

    /// Fails if a copy that this process cannot read is probably intact, and may have the newest value.
    pub(super) fn check_conclusive(&self, spec: &FileSpec) -> Result<(), StateError> {
        for (name, defect) in spec.copies().into_iter().zip(&self.defects) {
            match defect {
                Some(defect @ Defect::UnknownFormat(_)) => return Err(StateError::Unsupported(name, defect.clone())),
                // Another user may have restored only the first copy.
                Some(Defect::Unreadable(error))
                    if error.kind == DiskErrorKind::Refused && (name == spec.name || self.value.is_none()) =>
                {
                    return Err(error.clone().into());
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn damage(&self, spec: &'static FileSpec) -> Option<Damage> {
        let copies = spec.copies().into_iter().zip(self.defects.clone());
        let defects = Vec::from_iter(copies.filter_map(|(name, defect)| Some((name, defect?))));
        (!defects.is_empty()).then_some(Damage { spec, defects, is_lost: self.value.is_none() })
    }
}

/// Fails only for lack of file descriptors, which says nothing about the file.
pub(super) fn read(disk: &impl Disk, spec: &FileSpec) -> Result<[RawCopy; 2], DiskError> {
    let [first, second] = spec.copies().map(|name| {
        match disk.open(&FileName(name)).and_then(|file| disk.read_at(&file, 0, MAX_FILE_BYTES)) {
            Ok(bytes) => Ok(Ok(bytes)),
            Err(error) if error.kind == DiskErrorKind::TooManyOpenFiles => Err(error),
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(Err(Defect::Missing)),
            Err(error) => Ok(Err(Defect::Unreadable(error))),
        }
    });
    Ok([first?, second?])
}

/// Replaces each of the named files atomically and durably. All are written before the first is renamed, so a full disk
/// changes none of them.
pub fn replace_files(disk: &impl Disk, files: &[(&str, &[u8])]) -> Result<(), DiskError> {
    let temporary = |name: &str| FileName(format!("{name}.new"));
    let remove_temporary_files = || {
        for (name, _) in files {
            // If a file cannot be removed, creating it reports the error that matters.
            let _ = disk.remove(&temporary(name));
        }
    };
    let replace = || {
        for (name, bytes) in files {
            let file = disk.create(&temporary(name))?;
            disk.write_at(&file, 0, bytes)?;
            disk.sync(&file)?;
        }
        for (name, _) in files {
            disk.rename(&temporary(name), &FileName((*name).into()))?;
        }
        disk.sync_dir()
    };
    remove_temporary_files();
    // A partial file would keep the last free space of a full disk.
    replace().inspect_err(|_| remove_temporary_files())
}

/// Durably deletes the copies that exist.
pub(super) fn remove(disk: &impl Disk, spec: &FileSpec) -> Result<(), DiskError> {
    for name in spec.copies() {
        match disk.remove(&FileName(name)) {
            Err(error) if error.kind != DiskErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    disk.sync_dir()
}
