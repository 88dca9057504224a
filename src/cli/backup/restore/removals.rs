//! The deletes of a restore to a point in time.

use crate::backup::runs::Run;
use crate::data::session::{Session, describe_problem};
use anyhow::{Result, bail};
use dunlin_client::{Method, Request, StatusCode, escaped};
use dunlin_model::base::{KeyPrefix, shortened_key};
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::header::IF_MATCH;

const MAX_CONCURRENT_DELETES: usize = 32;

/// Deletes the `keys`, and then the `namespaces`.
pub(super) async fn remove(session: &Session, mut keys: Run, namespaces: &[KeyPrefix]) -> Result<()> {
    let keys = std::iter::from_fn(|| keys.pop().transpose());
    let deletes = stream::iter(keys).map(|record| async { delete_key(session, &record?.key).await });
    deletes.buffer_unordered(MAX_CONCURRENT_DELETES).try_collect::<()>().await?;
    for prefix in namespaces.iter().rev() {
        let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
        let response = session.send(|| Request::raw(Method::DELETE, &path)).await?;
        if !response.status.is_success() && response.status != StatusCode::NOT_FOUND {
            eprintln!("warning: namespace {prefix:?} was kept: {}", describe_problem(&response));
        }
    }
    Ok(())
}

async fn delete_key(session: &Session, key: &[u8]) -> Result<()> {
    // The condition makes the delete independent of `blind_writes`.
    let response = session.send(|| session.with_options(Request::delete(key).header(IF_MATCH, "*"))).await?;
    if !response.status.is_success() && response.status != StatusCode::PRECONDITION_FAILED {
        bail!("cannot delete the key \"{}\": {}", shortened_key(key), describe_problem(&response));
    }
    Ok(())
}
