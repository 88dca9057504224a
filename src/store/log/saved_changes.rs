//! The file in which a node passes its change log and pending TTLs to its next run. The store does not interpret them.

use super::directory::LogDirectory;
use crate::cipher::CipherPosition;
use crate::disk::files::remove_if_exists;
use crate::format::envelope;
use crate::format::names::change_log_name;
use crate::{Disk, DiskError, Sequence};
use dunlin_model::causal::Actor;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DUNLINCL";

/// Covers the contents too. A file with another format is ignored, as if the node had crashed.
const FORMAT: u32 = 2;

/// A larger file is ignored.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// Identifies the state of a store: every run has its own actor, and every record its own sequence number.
type StoreState = (Actor, Sequence);

#[derive(Serialize, Deserialize)]
struct Saved {
    state: StoreState,
    /// The number of the data key, or 0 if the contents are not encrypted.
    data_key: u8,
    #[serde(with = "serde_bytes")]
    contents: Vec<u8>,
}

fn position((actor, _): StoreState) -> CipherPosition<'static> {
    CipherPosition { generation: actor.0, offset: 0, associated_data: b"change log" }
}

/// Writes the file. Its name becomes durable when the log is closed.
pub(super) fn save<D: Disk>(
    directory: &LogDirectory<D>,
    state: StoreState,
    mut contents: Vec<u8>,
) -> Result<(), DiskError> {
    let key = directory.reader().codec().current_key();
    if let Some(key) = &key.key {
        key.encrypt_part(position(state), &mut contents);
    }
    // Serializing integers and bytes into a vector cannot fail.
    let payload = rmp_serde::to_vec(&Saved { state, data_key: key.number, contents }).unwrap_or_default();
    let disk = directory.disk();
    remove_if_exists(disk, &change_log_name())?;
    let file = disk.create(&change_log_name())?;
    let written = disk.write_at(&file, 0, &envelope::encode(MAGIC, FORMAT, &payload)).and_then(|()| disk.sync(&file));
    if written.is_err() {
        // Closing the log needs the space.
        disk.remove(&change_log_name())?;
    }
    written
}

/// Removes the file, and returns its contents if it is intact and was saved in `state`. The removal need not be durable,
/// because the store leaves that state before it accepts a write.
pub(super) fn take<D: Disk>(directory: &LogDirectory<D>, state: StoreState) -> Option<Vec<u8>> {
    let disk = directory.disk();
    let file = disk.open(&change_log_name()).ok()?;
    let bytes = disk.len(&file).and_then(|length| disk.read_at(&file, 0, length.min(MAX_FILE_BYTES) as usize));
    disk.remove(&change_log_name()).ok()?;
    let bytes = bytes.ok()?;
    let envelope = envelope::decode(MAGIC, &bytes).filter(|envelope| envelope.format == FORMAT)?;
    let saved: Saved = rmp_serde::from_slice(envelope.payload).ok()?;
    if saved.state != state {
        return None;
    }
    match saved.data_key {
        0 => Some(saved.contents),
        number => directory.reader().codec().keys().get(number)?.decrypt_part(position(state), &saved.contents),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Body, CodecOptions, Encryption, MemoryDisk, OpenOptions, Opened, Record, SecretKey, open};
    use dunlin_model::ring::PartitionId;
    use std::sync::Arc;

    const CONTENTS: &[u8] = b"a secret key";

    fn start(disk: &Arc<MemoryDisk>, actor: u64) -> Opened<MemoryDisk> {
        let secret = SecretKey::new([1; 32]);
        let encryption = Some(Encryption { master_keys: vec![secret.clone()], fresh_data_key: secret });
        let codec = CodecOptions { encryption, ..CodecOptions::default() };
        let options = OpenOptions { codec, ..OpenOptions::new(Actor(actor), 4096) };
        open(disk.clone(), options).unwrap().renew_actor(Actor(actor)).unwrap()
    }

    #[test]
    fn change_log_is_encrypted_and_reaches_only_the_next_run() {
        let disk = Arc::default();
        let log = start(&disk, 1).log;
        log.save_change_log(CONTENTS.into()).unwrap();
        log.close().unwrap();
        let file = disk.read_at(&disk.open(&change_log_name()).unwrap(), 0, 4096).unwrap();
        assert!(!file.windows(CONTENTS.len()).any(|window| window == CONTENTS));
        assert_eq!(start(&disk, 2).recovered.change_log.as_deref(), Some(CONTENTS));

        // A crash undoes the removal, or that run had a binary that does not know the file.
        disk.write_at(&disk.create(&change_log_name()).unwrap(), 0, &file).unwrap();
        assert_eq!(start(&disk, 3).recovered.change_log, None);
    }

    #[test]
    fn change_log_is_ignored_if_a_record_follows_it() {
        let disk = Arc::default();
        let mut log = start(&disk, 1).log;
        log.save_change_log(CONTENTS.into()).unwrap();
        log.append(&[Record { partition: PartitionId(0), body: Body::Complete }]).unwrap();
        log.close().unwrap();
        assert_eq!(start(&disk, 2).recovered.change_log, None);
    }
}
