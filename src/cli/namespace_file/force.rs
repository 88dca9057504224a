//! The option that confirms a change of namespaces.

#[derive(clap::Args)]
pub(crate) struct ForceArgs {
    /// Confirm a change that is otherwise refused, such as one that discards a history or siblings, or applies to all keys
    #[arg(long)]
    force: bool,
}

impl ForceArgs {
    /// Returns the path of the request that makes the change.
    pub(crate) fn add_to(&self, path: &str) -> String {
        if self.force { format!("{path}?force=true") } else { path.to_owned() }
    }
}
