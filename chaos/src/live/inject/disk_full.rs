//! `chaos inject --disk-full`: fills a node's disk, first with its own writes and then with a ballast file, and checks
//! that the node recovers when space is freed.

use super::load::{WriteResult, read_back, write_one};
use super::model::Model;
use super::node::{Node, Started};
use crate::live::cluster::run_error::RunError;
use crate::live::cluster::small_disk::SmallDisk;
use dunlin::client::Client;
use std::path::Path;
use std::time::{Duration, Instant};

/// Size of the file system.
const DISK_MEBIBYTES: u32 = 48;

/// Size of the ballast file that is deleted to free space.
const BALLAST_BYTES: usize = 16 << 20;

const VALUE_BYTES: usize = 50_000;

/// More writes than fit on the disk.
const MAX_WRITES: u64 = 2_000;

/// Time allowed for the node to accept puts again after space is freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The node refuses puts when less than this reserve is free.
const FLAGS: &[&str] = &["--storage-reserve-bytes", "6MiB"];

/// The HTTP status for a full disk.
const INSUFFICIENT_STORAGE: u16 = 507;

/// Runs the test. Fails if data is lost, the node exits, or a request is wrongly refused.
pub(super) async fn run(binary: &Path, directory: &Path, seed: u64) -> Result<(), RunError> {
    let disk = SmallDisk::mount(&directory.join("disk"), DISK_MEBIBYTES)?;
    let mut node = Node::create(binary, &disk.path().join("cluster"), FLAGS)?;
    let mut model = Model::default();
    if let Started::Exited(status) = node.start(&[]).await? {
        return Err(RunError::Failed(format!("the node exited ({status}): {}", node.log_text())));
    }
    let client = node.client()?;
    disk.fill(BALLAST_BYTES)?;

    let written = write_until_full(&client, &mut model, seed).await?;
    println!("disk reserve reached: 507 after {written} puts");
    delete_some(&client, &mut model).await?;
    disk.free()?;
    println!("puts accepted again after {:.1} s", wait_until_writable(&client, &mut model, 1).await?.as_secs_f64());

    // Now fill the disk completely, including the node's reserve.
    let taken = disk.fill(usize::MAX)?;
    let refused = write_until_full(&client, &mut model, seed + 1).await?;
    println!("disk completely full ({taken} bytes of ballast): 507 after {refused} puts");
    if let Some(status) = node.exit_status()? {
        return Err(RunError::Failed(format!("the node exited on the full disk ({status}): {}", node.log_text())));
    }
    disk.free()?;
    println!("puts accepted again after {:.1} s", wait_until_writable(&client, &mut model, 2).await?.as_secs_f64());
    delete_some(&client, &mut model).await?;

    let read = read_back(&client, &model).await?;
    node.kill().await?;
    if let Started::Exited(status) = node.start(&[]).await? {
        return Err(RunError::Failed(format!("the node failed to restart ({status}): {}", node.log_text())));
    }
    let again = read_back(&node.client()?, &model).await?;
    println!(
        "passed: {} writes acknowledged, {read} keys verified, {again} verified again after SIGKILL and a restart",
        model.acknowledged
    );
    Ok(())
}

/// Puts new keys until the node responds 507. Returns the number of successful puts.
async fn write_until_full(client: &Client, model: &mut Model, seed: u64) -> Result<u64, String> {
    for number in 0..MAX_WRITES {
        match put(client, model, &format!("key-{seed}-{number}")).await {
            WriteResult::Done => {}
            WriteResult::Refused(INSUFFICIENT_STORAGE) => return Ok(number),
            other => return Err(format!("unexpected result of a put while filling the disk: {other:?}")),
        }
    }
    Err("the disk did not fill up".into())
}

/// Deletes every third key. Deletes must succeed even while puts are refused.
async fn delete_some(client: &Client, model: &mut Model) -> Result<(), String> {
    for key in model.live_keys().into_iter().step_by(3) {
        match write_one(client, model, &key, None).await {
            WriteResult::Done => {}
            other => return Err(format!("a delete failed on the full disk: {other:?}")),
        }
    }
    Ok(())
}

/// Retries a put until it succeeds, and returns how long that took.
async fn wait_until_writable(client: &Client, model: &mut Model, round: u32) -> Result<Duration, String> {
    let begun = Instant::now();
    while begun.elapsed() < RECOVERY_TIMEOUT {
        if put(client, model, &format!("after-{round}")).await == WriteResult::Done {
            return Ok(begun.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!("puts were still refused {RECOVERY_TIMEOUT:?} after space was freed"))
}

async fn put(client: &Client, model: &mut Model, key: &str) -> WriteResult {
    let mut value = format!("{key} {} ", model.acknowledged).into_bytes();
    value.resize(VALUE_BYTES, b'.');
    write_one(client, model, key, Some(value)).await
}
