//! New certificates between nodes, taken while the node runs.

use crate::runtime::process::aligned_timer::next_tick;
use crate::runtime::process::error::ServeError;
use std::path::PathBuf;
use std::time::Duration;

/// Between two looks at the files: a certificate is replaced days before it expires, a leaked key at once.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The files of a node's certificate (PEM).
pub(crate) struct CertificateWatcher {
    /// Authorities, certificate, key.
    files: [PathBuf; 3],
    /// What they held when they were last taken.
    loaded_digest: blake3::Hash,
}

impl CertificateWatcher {
    /// To be made before the files are first read: what changes meanwhile is seen then.
    pub(crate) fn new(files: [&PathBuf; 3]) -> Self {
        let files = files.map(Clone::clone);
        let known = digest(&files);
        Self { files, loaded_digest: known }
    }

    /// Calls `renew` whenever the files have changed, for as long as it is polled, and again until it succeeds: half of a
    /// replacement does not fit together. Each failure is told once.
    pub(crate) async fn run(mut self, renew: impl Fn() -> Result<(), ServeError>) {
        let mut told = None;
        loop {
            next_tick(RELOAD_INTERVAL).await;
            // Three small files: a disk that takes long over them has stopped the node already.
            let found = digest(&self.files);
            if found == self.loaded_digest {
                continue;
            }
            match renew() {
                Ok(()) => {
                    self.loaded_digest = found;
                    tracing::info!("new certificates are in use between nodes");
                }
                Err(error) if told != Some(found) => {
                    told = Some(found);
                    tracing::error!(%error, "new certificates are not used yet; the old ones stay");
                }
                Err(_) => {}
            }
        }
    }
}

/// A file that cannot be read counts as empty: it is told of when it is loaded.
fn digest(files: &[PathBuf]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for file in files {
        let contents = std::fs::read(file).unwrap_or_default();
        hasher.update(&(contents.len() as u64).to_le_bytes()).update(&contents);
    }
    hasher.finalize()
}
