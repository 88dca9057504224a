//! Confirmation of commands that can lose data.

use crate::process::exit::usage;
use crate::process::terminal::ask;
use anyhow::Result;

/// Asks the operator to type `word`. Fails after any other answer, and without a terminal.
pub(super) fn confirm(word: &str) -> Result<()> {
    if ask(&format!("Type '{word}' to continue: "))? == word {
        Ok(())
    } else {
        Err(usage("nothing was changed; pass --force --yes to accept the possible loss"))
    }
}
