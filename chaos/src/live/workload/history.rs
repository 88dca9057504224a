//! What was asked and answered, on disk, in order.

use super::outcome::Observed;
use std::fmt::{Arguments, Display};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// The history of a run: a line of JSON for each request, written before it is sent, and one for what came
/// of it. It is for people, also after the harness was killed: the verdict is made from what is in memory.
#[derive(Debug)]
pub(crate) struct History(File);

impl History {
    /// A new file.
    pub(crate) fn create(path: &Path) -> Result<History, String> {
        File::create(path).map(History).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// A request is about to be sent. What it is called needs no escapes.
    pub(crate) fn log_request(&self, at_ms: u64, request: impl Display, node: usize) {
        self.line(at_ms, format_args!(r#""send":"{request}","node":{}"#, node + 1));
    }

    /// What came of it.
    pub(crate) fn log_response(&self, at_ms: u64, request: impl Display, node: usize, seen: Observed) {
        let how = match seen {
            Observed::Status(status) => format!(r#""status":{status}"#),
            Observed::LostAt(coordinator) => format!(r#""status":504,"coordinator":{}"#, coordinator + 1),
            Observed::Unreachable | Observed::NoResponse => format!(r#""error":"{seen:?}""#),
        };
        self.line(at_ms, format_args!(r#""of":"{request}","node":{},{how}"#, node + 1));
    }

    /// Something the scenario did.
    pub(crate) fn log_event(&self, at_ms: u64, what: &str) {
        self.line(at_ms, format_args!(r#""event":{}"#, serde_json::Value::from(what)));
    }

    fn line(&self, at_ms: u64, members: Arguments<'_>) {
        // A full disk costs the history, not the run.
        let _ = (&self.0).write_all(format!("{{\"at_ms\":{at_ms},{members}}}\n").as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn each_line_is_in_the_file_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let last = || serde_json::from_str::<Value>(std::fs::read_to_string(&path).unwrap().lines().last().unwrap());
        let history = History::create(&path).unwrap();
        history.log_request(5, "record 7", 0);
        assert_eq!(last().unwrap(), json!({"at_ms": 5, "send": "record 7", "node": 1}));
        history.log_response(6, "record 7", 0, Observed::LostAt(2));
        assert_eq!(last().unwrap(), json!({"at_ms": 6, "of": "record 7", "node": 1, "status": 504, "coordinator": 3}));
        history.log_event(7, "a \"cut\"");
        assert_eq!(last().unwrap(), json!({"at_ms": 7, "event": "a \"cut\""}));
    }
}
