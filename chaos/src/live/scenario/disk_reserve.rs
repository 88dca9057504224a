//! Fills the disk of a single node, first with its own writes and then with a ballast file.

use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::harness::single_node::{SingleNode, new_report};
use crate::live::report::faults::FaultKind;
use crate::live::report::summary::Report;
use crate::live::workload::outcome::Observed;
use crate::live::workload::registers::{Kind, Registers};
use std::time::{Duration, Instant};

const DISK_MEBIBYTES: u32 = 48;

/// Size of the ballast file that is deleted to free space.
const BALLAST_BYTES: usize = 16 << 20;

/// More puts than fit on the disk.
const MAX_PUTS: usize = 20_000;

/// Time allowed for the node to accept puts again after space is freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn run(options: &Options) -> Result<Report, RunError> {
    let mut report = new_report(options)?;
    let mut node = SingleNode::create(options, report.seed)?;
    node.cluster.use_small_disk(0, DISK_MEBIBYTES)?;
    node.process().set("DUNLIN_STORAGE_RESERVE_BYTES", "6MiB");
    // The node must also survive failed writes to its standard error.
    std::os::unix::fs::symlink(node.cluster.small_disk()?.path().join("log"), node.process().log())
        .map_err(|error| format!("cannot move the log to the small disk: {error}"))?;
    report.faults.begin(FaultKind::DiskFull, 0, vec![node.process().name.clone()]);
    let failure = fill_and_free(&mut node).await.err();
    node.close("full disk", failure, &mut report);
    report.conclude();
    Ok(report)
}

async fn fill_and_free(node: &mut SingleNode) -> Result<(), String> {
    node.restart().await?;
    let disk = node.cluster.small_disk()?;
    let registers = &node.registers;
    disk.fill(BALLAST_BYTES)?;
    let refused = put_until_full(registers, 0).await?;
    delete(registers, (0..refused).step_by(3)).await?;
    disk.free()?;
    wait_until_writable(registers, refused + 1).await?;

    // This time the ballast also takes the reserve.
    disk.fill(usize::MAX)?;
    let refused = put_until_full(registers, refused + 2).await?;
    disk.free()?;
    wait_until_writable(registers, refused + 1).await?;
    node.read_back().await;
    delete(registers, (1..refused).step_by(3)).await?;

    node.read_back().await;
    node.restart().await?;
    node.read_back().await;
    Ok(())
}

/// Writes the registers from `first` on until the node responds 507. Returns the register that it refused.
async fn put_until_full(registers: &Registers, first: usize) -> Result<usize, String> {
    for register in first..first + MAX_PUTS {
        match registers.write_plain(register, Kind::Put).await {
            Ok(()) => {}
            Err(Observed::Status(507)) => return Ok(register),
            Err(other) => return Err(format!("unexpected result of a put: {other:?}")),
        }
    }
    Err("the disk did not fill up".into())
}

async fn delete(registers: &Registers, numbers: impl Iterator<Item = usize>) -> Result<(), String> {
    for register in numbers {
        registers.write_plain(register, Kind::Delete).await.map_err(|result| format!("a delete failed: {result:?}"))?;
    }
    Ok(())
}

async fn wait_until_writable(registers: &Registers, register: usize) -> Result<(), String> {
    let begun = Instant::now();
    while let Err(result) = registers.write_plain(register, Kind::Put).await {
        if begun.elapsed() >= RECOVERY_TIMEOUT {
            return Err(format!("puts still failed {RECOVERY_TIMEOUT:?} after space was freed: {result:?}"));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
