//! Reloads the peer certificates when their files change.

use crate::process::aligned_timer::next_tick;
use crate::process::error::ServeError;
use crate::settings::Tls;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks of the files. It is short so that a leaked key can be replaced quickly.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Watches a node's PEM files for changes.
pub struct CertificateWatcher {
    /// The files that the node's certificates are loaded or issued from.
    files: Vec<PathBuf>,
    /// Digest of the files at the last successful load.
    loaded_digest: blake3::Hash,
}

impl CertificateWatcher {
    /// Creates a watcher. Call this before the files are first loaded, so that no change is missed.
    pub fn new(tls: &Tls) -> Self {
        let files = match tls.authority_key.clone() {
            Some(authority_key) if tls.self_issued => vec![tls.ca.clone(), authority_key],
            _ => vec![tls.ca.clone(), tls.certificate.clone(), tls.key.clone()],
        };
        let known = digest(&files);
        Self { files, loaded_digest: known }
    }

    /// Calls `renew` whenever the files change. Never returns.
    ///
    /// Retries until `renew` succeeds, because a partly replaced set of files is inconsistent. Each failure is logged
    /// once, and stays in `failure` for as long as the files are unusable.
    pub async fn run(mut self, renew: impl Fn() -> Result<(), ServeError>, failure: &watch::Sender<Option<String>>) {
        let mut logged = None;
        loop {
            next_tick(RELOAD_INTERVAL).await;
            // Blocking reads are acceptable: the files are small, and a disk that stalls on them has already stalled
            // the node.
            let found = digest(&self.files);
            if found == self.loaded_digest {
                logged = None;
                failure.send_replace(None);
                continue;
            }
            match renew() {
                Ok(()) => {
                    self.loaded_digest = found;
                    failure.send_replace(None);
                    tracing::info!("reloaded the peer certificates");
                }
                Err(error) if logged != Some(found) => {
                    logged = Some(found);
                    failure.send_replace(Some(error.to_string()));
                    tracing::error!(%error, "cannot load the new peer certificates; keeping the old ones");
                }
                Err(_) => {}
            }
        }
    }
}

/// Hashes the files. An unreadable file counts as empty; the error is reported when the file is loaded.
fn digest(files: &[PathBuf]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for file in files {
        let contents = std::fs::read(file).unwrap_or_default();
        hasher.update(&(contents.len() as u64).to_le_bytes()).update(&contents);
    }
    hasher.finalize()
}
