//! Finds out whether any replica has a key with a prefix.

use crate::client::NodeClient;
use crate::listing::{ListDetail, ListingError, ListingMode, PageBudget, PageContext, Pager, Work};
use crate::replication::{Options, Quorum, Sloppiness};
use bytes::Bytes;
use dunlin_model::base::KeyPrefix;
use dunlin_model::causal::TokenSecret;
use dunlin_store::KeyQuery;
use futures_util::future::BoxFuture;

/// Timeout of each request to the other nodes, in milliseconds.
pub(super) const STEP_TIMEOUT_MS: u64 = 5_000;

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
pub(super) async fn find_key(node: &impl NodeClient, prefix: &KeyPrefix) -> Result<Option<KeyPrefix>, ListingError> {
    let query = KeyQuery { prefix: Bytes::copy_from_slice(prefix.as_bytes()), ..KeyQuery::default() };
    let options =
        Options { r: Quorum::All, sloppiness: Sloppiness::Strict, timeout_ms: STEP_TIMEOUT_MS, ..Options::default() };
    let mut pager = Pager::new(query, ListDetail::Summary, ListingMode::Committed, options);
    loop {
        let view = node.view();
        // A summary has no context token, so the secret is not used.
        let context = PageContext::new(node, &Unlimited, TokenSecret::new([0; 32]), &view.namespaces);
        let page = pager.next_page(&context, 1).await?;
        let found = page.items.first().map(|item| KeyPrefix::new(item.key.as_bytes()));
        if found.is_some() || page.next.is_none() {
            return Ok(found);
        }
    }
}
