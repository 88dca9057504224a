//! Metrics for the failures that the HTTP status does not show: a batch gets 200 even if all its operations fail, and
//! 507 stands for both a full disk and an exceeded quota.

use super::OperationLabel;
use super::thread_family::{Count, ThreadFamily};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct ErrorLabels {
    operation: &'static str,
    code: String,
}

#[derive(Debug, Default)]
pub(super) struct ErrorMetrics {
    errors: ThreadFamily<ErrorLabels, Count>,
    batch_operations: ThreadFamily<OperationLabel, Count>,
}

impl ErrorMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let errors = "Requests and operations of batches with a 5xx status, by error code";
        registry.register("server_errors", errors, self.errors.clone());
        registry.register("batch_operations", "Completed operations of batches", self.batch_operations.clone());
    }

    pub(super) fn count_error(&self, operation: &'static str, code: &str) {
        self.errors.count(ErrorLabels { operation, code: code.to_owned() });
    }

    pub(super) fn count_batch_operation(&self, operation: &'static str) {
        self.batch_operations.count(OperationLabel { operation });
    }
}
