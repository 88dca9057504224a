//! The deletes of a restore to a point in time.

use crate::backup::runs::Run;
use crate::data::batch::{self, MAX_BATCH_KEYS, MAX_CONCURRENT_BATCHES};
use crate::data::session::{Session, describe_problem};
use anyhow::{Result, bail};
use dunlin_api::{BatchOperation, text_or_base64};
use dunlin_client::{Method, Request, StatusCode, escaped};
use dunlin_model::base::{KeyPrefix, shortened_key};
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::header::IF_MATCH;

/// Deletes the `keys`, and then the `namespaces`.
pub(super) async fn remove(session: &Session, mut keys: Run, namespaces: &[KeyPrefix]) -> Result<()> {
    let keys = std::iter::from_fn(|| keys.pop().transpose()).map(|record| record.map(|record| record.key));
    let batches = stream::iter(keys).chunks(MAX_BATCH_KEYS);
    let deletes = batches.map(|keys| async { delete_keys(session, keys.into_iter().collect::<Result<_, _>>()?).await });
    deletes.buffer_unordered(MAX_CONCURRENT_BATCHES).try_collect::<()>().await?;
    for prefix in namespaces.iter().rev() {
        let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
        let response = session.send(|| Request::raw(Method::DELETE, &path)).await?;
        if !response.status.is_success() && response.status != StatusCode::NOT_FOUND {
            eprintln!("warning: namespace {prefix:?} was kept: {}", describe_problem(&response));
        }
    }
    Ok(())
}

/// Deletes the keys in one batch. Repeats each delete that fails on its own, with retries.
async fn delete_keys(session: &Session, keys: Vec<Vec<u8>>) -> Result<()> {
    let deletes = Vec::from_iter(keys.iter().map(|key| {
        let (key, key_b64) = text_or_base64(key);
        BatchOperation::Delete { key, key_b64, context: None, if_match: Some("*".into()), if_none_match: None }
    }));
    let mut results = batch::send(session, &[], &deletes).await?.into_iter();
    for key in keys {
        if !results.next().and_then(|result| result.status()).is_some_and(is_deleted) {
            delete_key(session, &key).await?;
        }
    }
    Ok(())
}

fn is_deleted(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::PRECONDITION_FAILED
}

async fn delete_key(session: &Session, key: &[u8]) -> Result<()> {
    // The condition makes the delete independent of `blind_writes`.
    let response = session.send(|| session.with_options(Request::delete(key).header(IF_MATCH, "*"))).await?;
    if !is_deleted(response.status) {
        bail!("cannot delete the key \"{}\": {}", shortened_key(key), describe_problem(&response));
    }
    Ok(())
}
