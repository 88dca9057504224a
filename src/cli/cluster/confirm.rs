//! Confirmation of commands that can lose data.

use crate::process::exit::usage;
use anyhow::{Result, anyhow};
use std::io::{self, IsTerminal};

/// Asks the operator to type `word`. Fails after any other answer, and without a terminal.
pub(super) fn confirm(word: &str) -> Result<()> {
    let mut answer = String::new();
    if io::stdin().is_terminal() {
        eprint!("Type '{word}' to continue: ");
        io::stdin().read_line(&mut answer).map_err(|error| anyhow!("cannot read the answer: {error}"))?;
    }
    if answer.trim() == word {
        Ok(())
    } else {
        Err(usage("nothing was changed; pass --force --yes to accept the possible loss"))
    }
}
