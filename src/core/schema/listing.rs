//! Finds out whether any replica has a key with a prefix.

use crate::client::NodeClient;
use crate::listing::{ListDetail, ListItem, ListingError, ListingMode, PageBudget, PageContext, Pager, Work};
use crate::locks::QUEUE_TTL_MS;
use crate::replication::{Options, Quorum, Sloppiness};
use bytes::Bytes;
use dunlin_model::base::KeyPrefix;
use dunlin_model::causal::TokenSecret;
use dunlin_model::register::{LOCK_TYPE, is_queue_key};
use dunlin_store::KeyQuery;
use futures_util::future::BoxFuture;
use std::time::Duration;

/// Timeout of each request to the other nodes, in milliseconds.
pub(super) const STEP_TIMEOUT_MS: u64 = 5_000;

/// How long a search waits for the queue of a lock to expire, and the pause between its listings.
const MAX_QUEUE_WAIT: Duration = Duration::from_millis(QUEUE_TTL_MS + 2_000);
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A listing without a filter computes nothing, and this one ends at its first key.
struct Unlimited;

impl PageBudget for Unlimited {
    fn is_due(&self) -> bool {
        false
    }

    fn run(&self, work: Work) -> BoxFuture<'_, Result<(), ListingError>> {
        work(&|| false);
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Returns the first key with `prefix` on any replica.
///
/// The queue of a lock counts, because it must not outlive its schema. But no client sees it, so deleting all keys leaves
/// it behind. The search therefore waits until the queue has expired, or one of its waiters has taken the lock.
pub(super) async fn find_key(node: &impl NodeClient, prefix: &KeyPrefix) -> Result<Option<KeyPrefix>, ListingError> {
    let deadline = node.now().time + MAX_QUEUE_WAIT;
    while let Some(item) = first_item(node, prefix).await? {
        let is_queue = item.content_type == LOCK_TYPE && is_queue_key(node.view().layouts.newest(), &item.key);
        if !is_queue || node.now().time >= deadline {
            return Ok(Some(KeyPrefix::new(item.key.as_bytes())));
        }
        node.sleep(QUEUE_POLL_INTERVAL).await;
    }
    Ok(None)
}

async fn first_item(node: &impl NodeClient, prefix: &KeyPrefix) -> Result<Option<ListItem>, ListingError> {
    let query = KeyQuery { prefix: Bytes::copy_from_slice(prefix.as_bytes()), ..KeyQuery::default() };
    let options =
        Options { r: Quorum::All, sloppiness: Sloppiness::Strict, timeout_ms: STEP_TIMEOUT_MS, ..Options::default() };
    let mut pager = Pager::new(query, ListDetail::Summary, ListingMode::Committed, options);
    loop {
        let view = node.view();
        // A summary has no context token, so the secret is not used.
        let context =
            PageContext::new(node, &Unlimited, TokenSecret::new([0; 32]), &view.namespaces).with_hidden_keys();
        let page = pager.next_page(&context, 1).await?;
        let found = page.items.into_iter().next();
        if found.is_some() || page.next.is_none() {
            return Ok(found);
        }
    }
}
