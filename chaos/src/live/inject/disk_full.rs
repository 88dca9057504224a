//! A node on a small file system that fills up, by its own writes and by another program's, and empties again.

use super::load::{WriteResult, read_back, write_one};
use super::model::Model;
use super::node::{Node, Started};
use crate::live::cluster::run_error::RunError;
use crate::live::cluster::small_disk::SmallDisk;
use dunlin::client::Client;
use std::path::Path;
use std::time::{Duration, Instant};

/// The whole file system.
const DISK_MEBIBYTES: u32 = 48;

/// Another program's file: space that comes back.
const BALLAST_BYTES: usize = 16 << 20;

/// Bytes of a value.
const VALUE_BYTES: usize = 50_000;

/// More writes than fit: the disk must be full before.
const MAX_WRITES: u64 = 2_000;

/// How long the node may take to notice that there is space again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Puts below this much free space are refused: the small disk's reserve.
const FLAGS: &[&str] = &["--storage-reserve-bytes", "6MiB"];

/// No space left for this.
const INSUFFICIENT_STORAGE: u16 = 507;

/// Fills the disk and empties it; an error if anything is lost or refused that should not be.
pub(super) async fn run(binary: &Path, directory: &Path, seed: u64) -> Result<(), RunError> {
    let disk = SmallDisk::mount(&directory.join("disk"), DISK_MEBIBYTES)?;
    let mut node = Node::create(binary, &disk.path().join("cluster"), FLAGS)?;
    let mut ledger = Model::default();
    if let Started::Exited(status) = node.start(&[]).await? {
        return Err(RunError::Failed(format!("the node ended ({status}): {}", node.log_text())));
    }
    let client = node.client()?;
    disk.fill(BALLAST_BYTES)?;

    let written = write_until_full(&client, &mut ledger, seed).await?;
    println!("its own reserve: 507 after {written} puts");
    delete_some(&client, &mut ledger).await?;
    disk.free()?;
    println!("recovered by itself after {:.1} s", wait_until_writable(&client, &mut ledger, 1).await?.as_secs_f64());

    // Now the other program takes everything, the reserve as well.
    let taken = disk.fill(usize::MAX)?;
    let refused = write_until_full(&client, &mut ledger, seed + 1).await?;
    println!("no space at all ({taken} bytes of another's): 507 after {refused} puts");
    if let Some(status) = node.exit_status()? {
        return Err(RunError::Failed(format!("the full disk ended the node ({status}): {}", node.log_text())));
    }
    disk.free()?;
    println!("recovered by itself after {:.1} s", wait_until_writable(&client, &mut ledger, 2).await?.as_secs_f64());
    delete_some(&client, &mut ledger).await?;

    let read = read_back(&client, &ledger).await?;
    node.kill().await?;
    if let Started::Exited(status) = node.start(&[]).await? {
        return Err(RunError::Failed(format!("does not start again ({status}): {}", node.log_text())));
    }
    let again = read_back(&node.client()?, &ledger).await?;
    println!(
        "{} writes answered, {read} keys read back, {again} after SIGKILL and a restart: all as answered",
        ledger.acknowledged
    );
    Ok(())
}

/// Puts new keys until one is refused for want of space; how many were not.
async fn write_until_full(client: &Client, ledger: &mut Model, seed: u64) -> Result<u64, String> {
    for number in 0..MAX_WRITES {
        match put(client, ledger, &format!("key-{seed}-{number}")).await {
            WriteResult::Done => {}
            WriteResult::Refused(INSUFFICIENT_STORAGE) => return Ok(number),
            other => return Err(format!("a put on a filling disk: {other:?}")),
        }
    }
    Err("the disk did not fill up".into())
}

/// Deletes go on while puts are refused.
async fn delete_some(client: &Client, ledger: &mut Model) -> Result<(), String> {
    for key in ledger.live_keys().into_iter().step_by(3) {
        match write_one(client, ledger, &key, None).await {
            WriteResult::Done => {}
            other => return Err(format!("a delete on a full disk: {other:?}")),
        }
    }
    Ok(())
}

/// How long it took until a put was taken again.
async fn wait_until_writable(client: &Client, ledger: &mut Model, round: u32) -> Result<Duration, String> {
    let begun = Instant::now();
    while begun.elapsed() < RECOVERY_TIMEOUT {
        if put(client, ledger, &format!("after-{round}")).await == WriteResult::Done {
            return Ok(begun.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!("puts were still refused {RECOVERY_TIMEOUT:?} after there was space again"))
}

async fn put(client: &Client, ledger: &mut Model, key: &str) -> WriteResult {
    let mut value = format!("{key} {} ", ledger.acknowledged).into_bytes();
    value.resize(VALUE_BYTES, b'.');
    write_one(client, ledger, key, Some(value)).await
}
