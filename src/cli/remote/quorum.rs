//! The options that set the quorums and the timeout of a request.

use crate::process::duration::request_timeout;

/// Overrides of the defaults of the node and the namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct QuorumArgs {
    /// Read quorum: 1..N, one, quorum, local_quorum or all. With 1, a write without context reads no other replica first
    #[arg(long)]
    pub(crate) r: Option<String>,
    /// Write quorum: 1..N, one, quorum, local_quorum or all
    #[arg(long)]
    pub(crate) w: Option<String>,
    /// Allow fallback nodes to replace unreachable replicas: true or false
    #[arg(long)]
    pub(crate) sloppy: Option<String>,
    /// Server-side request timeout, e.g. 500ms or 2s
    #[arg(long, value_parser = request_timeout)]
    pub(crate) timeout: Option<String>,
}

impl QuorumArgs {
    /// Returns the given options as query parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        let options = [("r", &self.r), ("w", &self.w), ("sloppy", &self.sloppy), ("timeout", &self.timeout)];
        options.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)))
    }
}
