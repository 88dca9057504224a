//! Transfers between local files and keys, with bounded memory, a progress bar, and resumption after an interruption.

use crate::process::paths::with_path;
use crate::process::state::StateLock;
use crate::remote::connection::ConnectionArgs;
use dunlin_client::{
    Cluster, Download, DownloadPosition, Request, RequestError, Response, RetryPolicy, StatusCode, Upload,
    UploadOptions,
};
use dunlin_host::text::read_at_most;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Number of parts of a file that are sent concurrently.
const CONCURRENT_PARTS: usize = 4;

/// How long a request of a transfer is retried. It outlasts the restart of a node.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Timeout for one attempt, to which the client adds time for the body.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    Local(#[from] io::Error),
    #[error(transparent)]
    Remote(#[from] RequestError),
}

/// The write of one value in parts.
pub(super) struct Sender<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) key: &'a [u8],
    pub(super) options: UploadOptions,
    /// Adds the context and the quorum parameters to the request that completes the upload.
    pub(super) customize: &'a dyn Fn(Request) -> Request,
}

/// Discovers the nodes, so that a transfer can continue at another node.
pub(super) async fn connect(connection: &ConnectionArgs) -> io::Result<Cluster> {
    let cluster = connection.connect().await.map_err(io::Error::other)?;
    let retry = RetryPolicy { attempt_timeout: ATTEMPT_TIMEOUT, retry_for: RETRY_TIME, ..RetryPolicy::default() };
    Ok(cluster.with_retry_policy(retry))
}

/// Returns the argument, or standard input if it is absent or `-`.
pub(super) fn argument_or_input(
    argument: Option<&OsString>,
    input: impl Read,
    max_bytes: usize,
) -> io::Result<Vec<u8>> {
    match argument {
        Some(given) if given != "-" => Ok(given.as_bytes().to_vec()),
        _ => read_at_most(input, max_bytes).map_err(|error| with_path("standard input", &error)),
    }
}

/// Reads one part of a value of unknown size. A shorter result means that `input` has ended.
pub(super) fn read_part(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    input.take(Upload::part_size(0)).read_to_end(&mut part)?;
    Ok(part)
}

impl Sender<'_> {
    /// Sends `first` and the rest of `input`, which cannot be read again. A failure therefore aborts the upload.
    pub(super) async fn send_stream(&self, first: Vec<u8>, input: &mut dyn Read) -> Result<Response, TransferError> {
        let upload = Upload::begin(self.cluster, self.key, &self.options).await?;
        let send = async {
            let progress = progress_bar(None);
            let mut part = first;
            let mut number = 0;
            while !part.is_empty() {
                number += 1;
                progress.inc(part.len() as u64);
                upload.put_part(number, part).await?;
                part = read_part(input)?;
            }
            Ok::<_, TransferError>(upload.complete(self.customize).await?)
        };
        let sent = send.await;
        if sent.is_err() {
            // If this fails too, the upload expires.
            let _ = upload.abort().await;
        }
        sent
    }

    /// Sends a regular file. If an earlier command sent some parts of the same, unchanged file, only the others are sent.
    pub(super) async fn send_file(&self, file: &File, stderr: &mut dyn Write) -> Result<Response, TransferError> {
        let metadata = file.metadata()?;
        let saved_id = self.lock_saved_id(&metadata);
        let (upload, stored) = self.resume_or_begin(saved_id.as_ref(), stderr).await?;
        let sent = async {
            send_parts(&upload, file, metadata.len(), &stored).await?;
            if version_of(&file.metadata()?) != version_of(&metadata) {
                return Err(io::Error::other("the file changed during the upload; nothing was written").into());
            }
            Ok::<_, TransferError>(upload.complete(self.customize).await?)
        };
        let sent = sent.await;
        match &sent {
            Ok(_) => {}
            Err(TransferError::Remote(RequestError::Unavailable(_) | RequestError::OutcomeUnknown(_))) => {
                let _ = writeln!(stderr, "dunlin: to resume the upload, run the same command again");
                return sent;
            }
            // If this fails too, the upload expires.
            Err(_) => drop(upload.abort().await),
        }
        // A file that remains names a closed upload, which the next command ignores.
        let _ = saved_id.and_then(|lock| fs::remove_file(lock.path()));
        sent
    }

    /// Returns the upload whose id is in `saved_id` with the sizes of its parts, or else begins one and saves its id.
    async fn resume_or_begin(
        &self,
        saved_id: Result<&StateLock, &io::Error>,
        stderr: &mut dyn Write,
    ) -> Result<(Upload, BTreeMap<u32, u64>), RequestError> {
        if let Some(id) =
            saved_id.ok().and_then(|lock| io::read_to_string(lock.file()).ok()).filter(|id| !id.is_empty())
        {
            let upload = Upload::resume(self.cluster, &id);
            match upload.parts().await {
                Ok(Some(stored)) => {
                    let _ = writeln!(stderr, "resuming the upload after {} bytes", stored.values().sum::<u64>());
                    return Ok((upload, stored));
                }
                // The upload has ended, or it belongs to another cluster or user.
                Ok(None) | Err(RequestError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let upload = Upload::begin(self.cluster, self.key, &self.options).await?;
        let save = |lock: &StateLock| lock.write_secret(upload.id()).map_err(|error| error.to_string());
        if let Err(error) = saved_id.map_err(ToString::to_string).and_then(save) {
            let _ = writeln!(
                stderr,
                "dunlin: an interrupted upload cannot resume, because its id cannot be saved: {error}"
            );
        }
        Ok((upload, BTreeMap::new()))
    }

    /// Locks the file for the upload id of this version of a file, with this key and these options. A command that does not
    /// get the lock has an upload of its own, which the other one cannot complete or abort.
    fn lock_saved_id(&self, metadata: &Metadata) -> io::Result<StateLock> {
        let identity = format!("{:?}", (self.key, &self.options, version_of(metadata)));
        StateLock::in_state_directory("uploads", blake3::hash(identity.as_bytes()))
    }
}

/// Sends the parts of `file` that are not among the `stored` ones.
async fn send_parts(upload: &Upload, file: &File, size: u64, stored: &BTreeMap<u32, u64>) -> Result<(), TransferError> {
    let part_size = Upload::part_size(size);
    let progress = progress_bar(Some(size));
    let send = async |(offset, number): (u64, u32)| {
        let length = part_size.min(size - offset);
        if stored.get(&number) != Some(&length) {
            let mut part = vec![0; length as usize];
            file.read_exact_at(&mut part, offset)?;
            upload.put_part(number, part).await?;
        }
        progress.inc(length);
        Ok::<(), TransferError>(())
    };
    let parts = (0..size).step_by(part_size as usize).zip(1..);
    stream::iter(parts).map(&send).buffer_unordered(CONCURRENT_PARTS).try_collect().await
}

/// Returns values that change when a file is modified or replaced.
fn version_of(metadata: &Metadata) -> ([u64; 3], [i64; 4]) {
    let times = [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()];
    ([metadata.dev(), metadata.ino(), metadata.len()], times)
}

/// Writes the value that `request` reads to the file `path`, and returns the finished download.
///
/// The bytes go to `PATH.partial`, which replaces `path` once it is complete. `PATH.partial.json` identifies their
/// version, so that the next call can continue if the key has not changed.
pub(super) async fn receive_file(
    cluster: &Cluster,
    request: Request,
    path: &Path,
    stderr: &mut dyn Write,
) -> Result<Download, TransferError> {
    if path.exists() && !path.is_file() {
        // A device or a pipe cannot be replaced.
        let mut download = Download::start(cluster, request).await?;
        copy(&mut download, &File::create(path)?).await?;
        return Ok(download);
    }
    // A symbolic link is kept, and its target is replaced.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let [partial, saved] = [".partial", ".partial.json"].map(|suffix| {
        let mut name = path.clone().into_os_string();
        name.push(suffix);
        PathBuf::from(name)
    });
    let lock = StateLock::acquire(&partial).map_err(|error| with_path(&partial, &error))?;
    let file = lock.file();
    let started = match saved_position(&request, &partial, &saved) {
        Some(position) => match Download::resume(cluster, request.clone(), position).await {
            Err(RequestError::Refused(_)) => Download::start(cluster, request.clone()).await,
            resumed => resumed,
        },
        None => Download::start(cluster, request.clone()).await,
    };
    let mut download = started?;
    let offset = download.position().offset;
    if offset > 0 {
        let _ = writeln!(stderr, "resuming the download after {offset} bytes");
    }
    file.set_len(offset)?;
    // After a power failure, the bytes of an older value must not appear with the version of this one.
    file.sync_all()?;
    if let Ok(replaced) = path.metadata() {
        file.set_permissions(replaced.permissions())?;
    }
    fs::write(&saved, serde_json::json!([request.path, download.position()]).to_string())?;
    if let Err(error) = copy(&mut download, file).await {
        let _ = writeln!(stderr, "dunlin: to resume the download, run the same command again");
        return Err(error);
    }
    file.sync_all()?;
    fs::remove_file(&saved)?;
    fs::rename(&partial, &path)?;
    Ok(download)
}

/// Returns the position at which an interrupted download of `request` continues.
fn saved_position(request: &Request, partial: &Path, saved: &Path) -> Option<DownloadPosition> {
    let (path, position): (String, DownloadPosition) = serde_json::from_slice(&fs::read(saved).ok()?).ok()?;
    // A range cannot be empty, so the last byte of a complete file is read again.
    let offset = partial.metadata().ok()?.len().min(position.size.checked_sub(1)?);
    (path == request.path).then_some(DownloadPosition { offset, ..position })
}

async fn copy(download: &mut Download, mut file: &File) -> Result<(), TransferError> {
    let progress = progress_bar(Some(download.position().size)).with_position(download.position().offset);
    while let Some(bytes) = download.next().await? {
        file.write_all(&bytes)?;
        progress.inc(bytes.len() as u64);
    }
    Ok(())
}

/// Returns a bar on standard error, which is visible only on a terminal.
fn progress_bar(size: Option<u64>) -> ProgressBar {
    let (bar, template) = match size {
        Some(size) => (ProgressBar::new(size), "{wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left"),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}, {bytes_per_sec}"),
    };
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    bar.with_style(style).with_finish(ProgressFinish::AndClear)
}

/// Returns whether the error means that the key has changed since a download started.
pub(super) fn has_changed(error: &RequestError) -> bool {
    let statuses = [StatusCode::PRECONDITION_FAILED, StatusCode::NOT_FOUND, StatusCode::CONFLICT];
    matches!(error, RequestError::Refused(problem) if statuses.contains(&problem.status))
}
