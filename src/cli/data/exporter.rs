//! Produces the lines of an export, for `dunlin export` and `dunlin backup`.

use super::entry::{encode_version, is_lock, key_line, part_line, versions_of};
use super::files::has_changed;
use super::pages::Pages;
use super::session::Session;
use anyhow::{Result, anyhow};
use clap::Args;
use dunlin_api::{BatchOperation, BatchResult, BatchResults, Item, Sibling, text_or_base64};
use dunlin_client::{Download, Method, Query, Request, RequestError, Upload};
use dunlin_core::backup::Consistency;
use dunlin_model::base::shortened_key;
use hyper::header::IF_MATCH;
use serde_json::{Value, json};
use std::io;

/// Maximum number of times that a key is read if it keeps changing before its large values have been read.
const MAX_READS_OF_A_KEY: usize = 16;

/// Number of keys that one batch reads.
pub(crate) const BATCH_KEYS: usize = 128;

/// The read quorum of an export or backup. The node's default does not apply, because it may be too low to see every
/// acknowledged write.
#[derive(Debug, Clone, Args, Default)]
pub(crate) struct ReadQuorum {
    /// Read quorum: 1..N, one, quorum, local_quorum or all. With 1, a lone surviving node can be read, but writes that it missed are
    /// left out [default: quorum, or that of a stricter namespace]
    #[arg(long)]
    r: Option<String>,
}

/// The decision to copy the data of an encrypted cluster in clear.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClearText {
    /// Write the data unencrypted although the cluster encrypts it at rest
    #[arg(long)]
    unencrypted: bool,
}

/// Why an export ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error(transparent)]
    Output(#[from] io::Error),
    #[error("{0}")]
    Cluster(anyhow::Error),
}

/// Reads keys and passes their lines to a function. It holds one page of keys and one part of a large value in memory.
pub(crate) struct Exporter<'a> {
    reader: KeyReader<'a>,
    write_line: &'a mut dyn FnMut(&Value) -> io::Result<()>,
    /// The number of keys with a value whose chunks the cluster has lost.
    incomplete: u64,
}

/// Reads listing items with their values.
#[derive(Clone, Copy)]
pub(crate) struct KeyReader<'a> {
    session: &'a Session,
    /// The quorum that the user chose.
    r: Option<&'a str>,
}

/// The outcome of reading a large value.
enum LargeValue {
    Written,
    Incomplete,
    Changed,
}

impl ReadQuorum {
    /// Returns the quorum of all replicas.
    pub(crate) fn all() -> ReadQuorum {
        ReadQuorum { r: Some("all".into()) }
    }
}

impl ClearText {
    /// Returns whether the data of the cluster may be written unencrypted.
    pub(crate) async fn is_allowed(&self, session: &Session) -> Result<bool> {
        Ok(self.unencrypted || !session.status().await?.encrypted)
    }
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(
        session: &'a Session,
        quorum: &'a ReadQuorum,
        write_line: &'a mut dyn FnMut(&Value) -> io::Result<()>,
    ) -> Exporter<'a> {
        Exporter { reader: KeyReader::new(session, quorum), write_line, incomplete: 0 }
    }

    /// Exports the keys of `query` in order. Keys with an incomplete value are marked in the export and reported on
    /// standard error. Returns their number.
    pub(crate) async fn run(mut self, query: Query) -> Result<u64, ExportError> {
        let mut pages = self.reader.pages(query);
        while let Some(items) = pages.next(usize::MAX).await.map_err(ExportError::Cluster)? {
            for item in items {
                self.export_key(item).await?;
            }
        }
        Ok(self.incomplete)
    }

    /// Exports those of the strong `keys` that have a value.
    pub(crate) async fn run_on_keys(mut self, keys: &[Vec<u8>]) -> Result<()> {
        for keys in keys.chunks(BATCH_KEYS) {
            for item in self.reader.read_batch(keys, Consistency::Strong).await?.into_iter().flatten() {
                self.export_key(item).await?;
            }
        }
        Ok(())
    }

    /// Exports a listed key, or its current state if it changes while its large values are read. Omits a lock.
    pub(crate) async fn export_key(&mut self, mut item: Item) -> Result<(), ExportError> {
        if is_lock(&item) {
            return Ok(());
        }
        let key = item.key_bytes().ok_or_else(|| ExportError::Cluster(anyhow!("a listing item has no key")))?;
        let mut has_written_parts = false;
        for _ in 0..MAX_READS_OF_A_KEY {
            if let Some(siblings) = self.export_versions(&key, &item, &mut has_written_parts).await? {
                return Ok((self.write_line)(&key_line(&item, siblings))?);
            }
            match self.reader.list_again(&key).await.map_err(ExportError::Cluster)? {
                Some(current) if !is_lock(&current) => item = current,
                // A line without values tells an import to discard the parts.
                _ if has_written_parts => return Ok((self.write_line)(&key_line(&item, Vec::new()))?),
                _ => return Ok(()),
            }
        }
        Err(ExportError::Cluster(anyhow!("key \"{}\" changes faster than it can be read", shortened_key(&key))))
    }

    /// Writes the parts of the item's large values, and returns all its encoded values. Returns `None` if the key has
    /// changed since it was listed.
    async fn export_versions(
        &mut self,
        key: &[u8],
        item: &Item,
        has_written_parts: &mut bool,
    ) -> Result<Option<Vec<Value>>, ExportError> {
        let mut siblings = Vec::new();
        let mut is_incomplete = false;
        for (position, version) in versions_of(item).iter().enumerate() {
            let mut encoded = encode_version(version);
            if !encoded.contains_key("value_b64") {
                let line = |offset: u64, bytes: &[u8]| {
                    *has_written_parts = true;
                    part_line(item, version, position, offset, bytes)
                };
                match self.export_parts(self.request_for(key, item, version), line).await? {
                    LargeValue::Written => {}
                    LargeValue::Changed => return Ok(None),
                    LargeValue::Incomplete => {
                        is_incomplete = true;
                        encoded.insert("incomplete".into(), true.into());
                    }
                }
            }
            siblings.push(Value::Object(encoded));
        }
        if is_incomplete {
            self.incomplete += 1;
            eprintln!("dunlin: key \"{}\": the cluster has lost a part of its value", shortened_key(key));
        }
        Ok(Some(siblings))
    }

    /// Returns the request for one version of a listed key. It fails if the key has changed since it was listed.
    fn request_for(&self, key: &[u8], item: &Item, version: &Sibling) -> Request {
        let context = item.context.as_deref().unwrap_or_default();
        let request = self.reader.session.with_options(Request::get(key)).header(IF_MATCH, &format!("\"{context}\""));
        // Strong keys, which have a revision, take no quorum.
        let quorum = self.reader.quorum().into_iter().filter(|_| item.revision.is_none());
        let sibling = (!version.id.is_empty()).then_some(("sibling", version.id.as_str()));
        request.queries(quorum.chain(sibling))
    }

    async fn export_parts(
        &mut self,
        request: Request,
        mut line: impl FnMut(u64, &[u8]) -> Value,
    ) -> Result<LargeValue, ExportError> {
        let cluster = self.reader.session.cluster().await.map_err(ExportError::Cluster)?;
        let mut download = match Download::start(cluster, request).await {
            Ok(download) => download,
            Err(error) => return classify(&error),
        };
        let size = download.position().size;
        let part_size = Upload::part_size(size) as usize;
        let mut part = Vec::new();
        loop {
            match download.next().await {
                Ok(Some(bytes)) => part.extend_from_slice(&bytes),
                Ok(None) => return Ok(LargeValue::Written),
                Err(error) => return classify(&error),
            }
            let end = download.position().offset;
            // Parts have a fixed size, so that an unchanged value has the same lines in every backup.
            while part.len() >= part_size || (end == size && !part.is_empty()) {
                let offset = end - part.len() as u64;
                let rest = part.split_off(part_size.min(part.len()));
                (self.write_line)(&line(offset, &part))?;
                part = rest;
            }
        }
    }
}

impl<'a> KeyReader<'a> {
    pub(crate) fn new(session: &'a Session, quorum: &'a ReadQuorum) -> KeyReader<'a> {
        KeyReader { session, r: quorum.r.as_deref() }
    }

    /// Returns the parameters of a request for single keys.
    fn quorum(&self) -> [(&'a str, &'a str); 2] {
        // A restarted node without peers serves only sloppy reads.
        let sloppy = if matches!(self.r, Some("1" | "one")) { "true" } else { "false" };
        [("r", self.r.unwrap_or("quorum")), ("sloppy", sloppy)]
    }

    pub(crate) fn pages(&self, query: Query) -> Pages<'a> {
        let [r, sloppy] = self.quorum();
        let parameters = [("values", "true"), sloppy].into_iter().chain(self.r.and(Some(r)));
        Pages::new(self.session, query, &Vec::from_iter(parameters))
    }

    /// Returns the item of each of up to [`BATCH_KEYS`] keys, or `None` for a key without a value.
    pub(crate) async fn read_batch(self, keys: &[Vec<u8>], consistency: Consistency) -> Result<Vec<Option<Item>>> {
        let ops = keys.iter().map(|key| text_or_base64(key)).map(|(key, key_b64)| BatchOperation::Get { key, key_b64 });
        let mut request = Request::raw(Method::POST, "/batch").read_only().json(&json!({"ops": Vec::from_iter(ops)}));
        if consistency == Consistency::Eventual {
            request = request.queries(self.quorum());
        }
        let BatchResults { results } = self.session.fetch(self.session.with_options(request)).await?.parse()?;
        anyhow::ensure!(results.len() == keys.len(), "invalid response: a batch lacks results");
        let mut items = Vec::new();
        for (key, result) in keys.iter().zip(results) {
            let is_absent = result.status == 404;
            items.push(match item_of(result) {
                // A read fails if the key has siblings, or if the values of the batch are too large together.
                None if !is_absent => self.list_again(key).await?,
                item => item,
            });
        }
        Ok(items)
    }

    /// Returns the current listing item of `key`, or `None` if it has no value any more.
    async fn list_again(&self, key: &[u8]) -> Result<Option<Item>> {
        let mut pages = self.pages(Query::default().prefix(key));
        // If the key has a value, it is the first key that starts with it.
        let first = pages.next(1).await?.and_then(|items| items.into_iter().next());
        Ok(first.filter(|item| item.key_bytes().is_some_and(|listed| listed == key)))
    }
}

/// Converts a read into a listing item, in which only a large value has its size. Returns `None` if
/// the read has failed.
fn item_of(result: BatchResult) -> Option<Item> {
    let BatchResult {
        key, key_b64, revision, context, value, value_b64, truncated, expires_at, metadata, headers, ..
    } = result;
    Some(Item {
        key,
        key_b64,
        size: result.size.unwrap_or_default(),
        content_type: result.content_type?,
        modified: result.modified?,
        siblings: 1,
        revision,
        context,
        value,
        value_b64,
        truncated,
        expires_at,
        metadata,
        headers,
        versions: None,
    })
}

fn classify(error: &RequestError) -> Result<LargeValue, ExportError> {
    match error {
        RequestError::Refused(problem) if problem.code == "value_incomplete" => Ok(LargeValue::Incomplete),
        error if has_changed(error) => Ok(LargeValue::Changed),
        error => Err(ExportError::Cluster(error.clone().into())),
    }
}
