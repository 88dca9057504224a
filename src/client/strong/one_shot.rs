//! One-shot transactions, which take a single request.

use crate::operation::{self, base64};
use crate::{Cluster, Condition, RequestError};
use dunlin_api::{BatchOperation, Txn, TxnComparison, TxnResults};

/// Comparisons, and the writes that take effect atomically if all of them are true. All keys must be strong.
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster) -> Result<(), Box<dyn std::error::Error>> {
/// let take = dunlin_client::OneShot::default()
///     .if_where(b"strong/tea", &["/left>=1".parse()?])
///     .increment_field(b"strong/tea", "/left", -1)
///     .put(b"strong/order/1", b"tea");
/// if !take.commit(&cluster).await?.succeeded {
///     println!("sold out");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct OneShot(Txn);

impl OneShot {
    /// Requires that the key has a value for which all `conditions` hold. If a query could not examine that value, the
    /// commit fails with the code `values_skipped`.
    pub fn if_where(mut self, key: &[u8], conditions: &[Condition]) -> OneShot {
        let conditions = Some(Condition::list_to_json(conditions));
        self.0.comparisons.push(TxnComparison { key_b64: base64(key), conditions, ..TxnComparison::default() });
        self
    }

    /// Writes a value.
    pub fn put(self, key: &[u8], value: &[u8]) -> OneShot {
        self.then(operation::put(key, value))
    }

    /// Deletes a key.
    pub fn delete(self, key: &[u8]) -> OneShot {
        self.then(operation::delete(key))
    }

    /// Like [`Cluster::increment_field`]. The `value` of its result is the sum.
    pub fn increment_field(self, key: &[u8], field: &str, by: i64) -> OneShot {
        self.then(operation::increment(key, Some(field), by, None))
    }

    /// Runs the transaction. It has an [idempotency key](crate::Request::idempotency_key), and so applies at most once.
    pub async fn commit(&self, cluster: &Cluster) -> Result<TxnResults, RequestError> {
        cluster.execute_once(&self.0).await
    }

    fn then(mut self, operation: BatchOperation) -> OneShot {
        self.0.then.push(operation);
        self
    }
}
