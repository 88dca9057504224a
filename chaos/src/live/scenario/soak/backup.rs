//! Backs up the cluster, restores the backup into a new cluster of one node, and compares the two.

use super::deployment::{check_permanent_keys, command, retrying_client};
use super::polling::eventually;
use crate::live::cluster::directory::Keep;
use crate::live::cluster::local::{Cluster, KEY_FILES, Topology};
use crate::live::cluster::probe::Probe;
use crate::live::harness::Harness;
use crate::live::workload::strong::check_restored_accounts;
use serde_json::Value;
use std::collections::BTreeSet;

const RESTORED_PARTITIONS: u32 = 8;

/// Checks a backup that is taken while clients write.
pub(super) async fn check_under_load(harness: &mut Harness) -> Result<(), String> {
    let restored = back_up_and_restore(harness).await?;
    let client = retrying_client(restored.client()?).await?;
    check_invariants(&client).await?;
    harness.log_event("restored a backup that was taken under load");
    Ok(())
}

/// Checks that a restored cluster has the permanent keys and only whole transactions.
pub(super) async fn check_invariants(client: &dunlin_client::Cluster) -> Result<(), String> {
    check_permanent_keys(client).await.map_err(|why| format!("in a restored backup: {why}"))?;
    check_restored_accounts(client).await
}

/// Checks that a backup of the idle cluster restores exactly its keys, namespaces, users and tokens.
pub(super) async fn check_idle(harness: &mut Harness) -> Result<(), String> {
    let restored = contents(&back_up_and_restore(harness).await?).await?;
    let original = contents(&harness.cluster).await?;
    if original != restored {
        let missing = original.difference(&restored).next().map_or("nothing", String::as_str);
        let added = restored.difference(&original).next().map_or("nothing", String::as_str);
        return Err(format!("a restored backup lacks {missing:.500} and adds {added:.500}"));
    }
    harness.log_event(&format!("a restored backup equals the cluster in all {} entries", original.len()));
    Ok(())
}

async fn back_up_and_restore(harness: &Harness) -> Result<Cluster, String> {
    let file = harness.cluster.directory().join("cluster.backup").display().to_string();
    command(harness, &["backup", "--to", &file, "--force", "--encryption-key-file", encryption_key(harness)?]).await?;
    restore(harness, &[&file]).await
}

pub(super) fn encryption_key(harness: &Harness) -> Result<&str, String> {
    Ok(harness.cluster.nodes[0].setting(KEY_FILES).ok_or("the first node has no encryption key")?)
}

/// Starts a new cluster, and runs `dunlin restore` with `arguments` on it.
pub(super) async fn restore(harness: &Harness, arguments: &[&str]) -> Result<Cluster, String> {
    let mut words = vec!["restore", "--encryption-key-file", encryption_key(harness)?];
    words.extend_from_slice(arguments);
    let mut restored = Cluster::create(
        harness.cluster.binary(),
        (Topology::single_zone(1), 0),
        Some(RESTORED_PARTITIONS),
        Keep::Nothing,
        None,
    )?;
    restored.start_all()?;
    let probe = Probe::new(restored.client()?);
    eventually(async || probe.ready(0).await).await?;
    restored.operator().command(&restored.nodes[0].url(), &words).await?;
    restored.log_in_as_admin();
    Ok(restored)
}

/// Returns the policies and the export of a cluster as JSON texts, without the times that a restore changes.
async fn contents(cluster: &Cluster) -> Result<BTreeSet<String>, String> {
    let client = cluster.client()?;
    let mut contents = BTreeSet::new();
    for (path, field) in
        [("/admin/namespaces", "namespaces"), ("/admin/credentials", "users"), ("/admin/credentials", "tokens")]
    {
        let body: Value = client.fetch(0, path).await.map_err(|error| error.to_string())?;
        contents.insert(body.get(field).ok_or_else(|| format!("{path} has no {field}"))?.to_string());
    }
    for line in cluster.operator().command(&cluster.nodes[0].url(), &["export", "--unencrypted"]).await?.lines() {
        let mut entry: Value = serde_json::from_str(line).map_err(|error| format!("invalid export: {error}"))?;
        if let Some(siblings) = entry["siblings"].as_array_mut() {
            for sibling in siblings.iter_mut() {
                sibling["modified"] = Value::Null;
                sibling["expires_at"] = sibling["expires_at"].is_string().into();
            }
            siblings.sort_by_key(Value::to_string);
        }
        contents.insert(entry.to_string());
    }
    Ok(contents)
}
