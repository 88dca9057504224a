//! The deletes of a restore to a point in time.

use crate::data::session::{Session, describe_problem};
use anyhow::{Result, bail};
use dunlin_client::{Method, Request, StatusCode, escaped};
use dunlin_model::base::KeyPrefix;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::header::IF_MATCH;
use std::io;

const MAX_CONCURRENT_DELETES: usize = 32;

/// The keys and namespaces that did not exist at the restore point.
pub(crate) struct Removals {
    pub(crate) keys: Box<dyn Iterator<Item = io::Result<Vec<u8>>>>,
    pub(crate) namespaces: Vec<KeyPrefix>,
}

impl Removals {
    pub(crate) async fn apply(self, session: &Session) -> Result<()> {
        let deletes = stream::iter(self.keys).map(|key| async { delete_key(session, &key?).await });
        deletes.buffer_unordered(MAX_CONCURRENT_DELETES).try_collect::<()>().await?;
        for prefix in self.namespaces.iter().rev() {
            let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
            let response = session.send(|| Request::raw(Method::DELETE, &path)).await?;
            if !response.status.is_success() && response.status != StatusCode::NOT_FOUND {
                eprintln!("warning: namespace {prefix:?} was kept: {}", describe_problem(&response));
            }
        }
        Ok(())
    }
}

async fn delete_key(session: &Session, key: &[u8]) -> Result<()> {
    // The condition makes the delete independent of `blind_writes`.
    let response = session.send(|| session.with_timeout(Request::delete(key).header(IF_MATCH, "*"))).await?;
    if !response.status.is_success() && response.status != StatusCode::PRECONDITION_FAILED {
        bail!("cannot delete the key \"{}\": {}", key.escape_ascii(), describe_problem(&response));
    }
    Ok(())
}
