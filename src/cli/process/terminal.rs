//! Questions to the user, and summaries of the values that are not readable on a terminal.

use super::escape;
use anyhow::{Result, anyhow};
use dunlin_api::Item;
use dunlin_client::Response;
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use std::io::{self, IsTerminal};

/// Maximum size in bytes of a value that is printed on a terminal.
const MAX_PRINTED_BYTES: u64 = 64 << 10;

/// Asks a question, and returns the trimmed answer. It is empty if standard input is not a terminal, or if this is a
/// background job, which the terminal would stop.
pub(crate) fn ask(question: &str) -> Result<String> {
    let mut answer = String::new();
    let is_background = tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp());
    if io::stdin().is_terminal() && !is_background {
        eprint!("{question}");
        if !io::stderr().is_terminal() {
            // Best effort: a terminal is normally open for writing too.
            let _ = rustix::io::write(io::stdin(), question.as_bytes());
        }
        io::stdin().read_line(&mut answer).map_err(|error| anyhow!("cannot read the answer: {error}"))?;
    }
    Ok(answer.trim().to_owned())
}

/// Returns whether a value has a NUL byte or is not UTF-8.
pub(crate) fn is_binary(value: &[u8]) -> bool {
    value.contains(&0) || std::str::from_utf8(value).is_err()
}

/// Returns the text that replaces a binary or long value.
pub(crate) fn summary(value: &[u8]) -> Option<String> {
    if is_binary(value) {
        Some(format!("({} bytes of binary data)", value.len()))
    } else {
        summary_by_size(value.len() as u64)
    }
}

/// Like [`summary`], from only the headers of a response to a read.
pub(crate) fn summary_by_length(response: &Response) -> Option<String> {
    if !response.status.is_success() {
        return None;
    }
    summary_by_size(response.header("content-length")?.parse().ok()?)
}

fn summary_by_size(bytes: u64) -> Option<String> {
    (bytes > MAX_PRINTED_BYTES).then(|| format!("({bytes} bytes, too long to print)"))
}

/// Formats a value as one field of a line on standard output.
pub(crate) fn bytes_field(value: &[u8]) -> String {
    match summary(value) {
        Some(summary) if io::stdout().is_terminal() => summary,
        _ => escape::field(value),
    }
}

/// Formats the value of a listing item as one field of a line on standard output.
pub(crate) fn value_field(item: &Item) -> String {
    match item.value_bytes() {
        Some(value) => bytes_field(&value),
        None if item.siblings == 1 => format!("({} bytes)", item.size),
        None => format!("({} siblings)", item.siblings),
    }
}
