//! The `--idempotency-key` option.

/// The option of the commands that write one key.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct IdempotencyArgs {
    /// Unique name of this write. The write is repeated if a node fails, and applies only once, even if the command
    /// runs again within ten minutes
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
}

impl IdempotencyArgs {
    pub(crate) fn key(&self) -> Option<&str> {
        self.idempotency_key.as_deref()
    }
}
