//! Password input.

use super::lines::Lines;
use std::io::{self, ErrorKind, IsTerminal};

/// Prompts for a password without echo or, if standard input is not a terminal, reads its first line. Fails if the
/// password is empty.
pub(crate) fn read_password() -> io::Result<String> {
    let password = if io::stdin().is_terminal() {
        rpassword::prompt_password("Password: ")?
    } else {
        Lines::new(io::stdin()).read()?.unwrap_or_default()
    };
    if password.is_empty() { Err(io::Error::new(ErrorKind::InvalidInput, "it is empty")) } else { Ok(password) }
}
