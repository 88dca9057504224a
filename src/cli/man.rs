//! `dunlin man`: generates manual pages.

use super::CommandLine;
use anyhow::{Result, anyhow};
use clap::CommandFactory;
use std::path::PathBuf;

/// Write a manual page for each command
///
/// For example: dunlin man ~/.local/share/man/man1
#[derive(clap::Args)]
pub(super) struct Man {
    /// Directory for the pages; created if it does not exist
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

impl Man {
    pub(super) fn run(&self) -> Result<()> {
        let failed = |error| anyhow!("cannot write manual pages to {}: {error}", self.directory.display());
        std::fs::create_dir_all(&self.directory).map_err(failed)?;
        clap_mangen::generate_to(CommandLine::command(), &self.directory).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_nested_commands_and_omit_hidden_ones() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("man1");
        Man { directory: directory.clone() }.run().unwrap();
        for page in ["dunlin.1", "dunlin-serve.1", "dunlin-cluster-apply.1"] {
            assert!(directory.join(page).exists(), "{page}");
        }
        assert!(!directory.join("dunlin-supervise.1").exists());
    }
}
