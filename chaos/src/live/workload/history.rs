//! The on-disk history of requests, responses and scenario events.

use super::outcome::Observed;
use std::fmt::{Arguments, Display};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A file with one JSON line before each request and one after its response.
///
/// The file is for debugging and stays usable if the harness is killed. The checkers use in-memory state instead.
#[derive(Debug)]
pub(crate) struct History(File);

impl History {
    /// Creates the file, replacing any existing one.
    pub(crate) fn create(path: &Path) -> Result<History, String> {
        File::create(path).map(History).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Logs a request before it is sent. `request` must not need JSON escaping.
    pub(crate) fn log_request(&self, at_ms: u64, request: impl Display, node: usize) {
        self.line(at_ms, format_args!(r#""send":"{request}","node":{}"#, node + 1));
    }

    /// Logs the response to a request, or the error.
    pub(crate) fn log_response(&self, at_ms: u64, request: impl Display, node: usize, seen: Observed) {
        let how = match seen {
            Observed::Status(status) => format!(r#""status":{status}"#),
            Observed::Unreachable | Observed::NoResponse => format!(r#""error":"{seen:?}""#),
        };
        self.line(at_ms, format_args!(r#""of":"{request}","node":{},{how}"#, node + 1));
    }

    /// Logs an action of the scenario.
    pub(crate) fn log_event(&self, at_ms: u64, what: &str) {
        self.line(at_ms, format_args!(r#""event":{}"#, serde_json::Value::from(what)));
    }

    fn line(&self, at_ms: u64, members: Arguments<'_>) {
        // A full disk should not fail the run, because the checkers do not read this file.
        let _ = (&self.0).write_all(format!("{{\"at_ms\":{at_ms},{members}}}\n").as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn lines_are_written_without_buffering() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let last = || serde_json::from_str::<Value>(std::fs::read_to_string(&path).unwrap().lines().last().unwrap());
        let history = History::create(&path).unwrap();
        history.log_request(5, "record 7", 0);
        assert_eq!(last().unwrap(), json!({"at_ms": 5, "send": "record 7", "node": 1}));
        history.log_response(6, "record 7", 0, Observed::Status(504));
        assert_eq!(last().unwrap(), json!({"at_ms": 6, "of": "record 7", "node": 1, "status": 504}));
        history.log_event(7, "a \"cut\"");
        assert_eq!(last().unwrap(), json!({"at_ms": 7, "event": "a \"cut\""}));
    }
}
