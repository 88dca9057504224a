//! `dunlin watch`: prints the changes of the keys with some prefixes.

use super::process::block_on::block_on;
use super::process::shutdown::Signals;
use crate::process::escape;
use crate::process::stdout::print_or_break;
use crate::process::terminal::value_field;
use crate::remote::connection::ConnectionArgs;
use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_client::{RequestError, Watch, WatchEvent, WatchOptions};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// Print the changes of keys as they happen
///
/// Prints one line per event: `put KEY VALUE`, `delete KEY`, `synced` when the output is up to date, or `reset` if
/// changes were missed, in which case all existing keys follow. Rapid changes of a key may be merged.
///
/// If its node fails, the command continues at another one. It runs until it is interrupted.
#[derive(clap::Args)]
pub(crate) struct WatchCommand {
    /// Watch only keys with one of these prefixes
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefixes: Vec<OsString>,
    /// Print the existing keys first
    #[arg(long)]
    initial: bool,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Print each event as a JSON object: the fields of a listing item, and `event`
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl WatchCommand {
    pub(crate) fn run(self) -> Result<()> {
        let until_interrupted = async {
            let mut signals = Signals::new().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
            tokio::select! {
                result = self.print_events() => result,
                () = signals.next() => Ok(()),
            }
        };
        block_on(until_interrupted)?
    }

    async fn print_events(&self) -> Result<()> {
        let failed = |error: RequestError| match error {
            RequestError::Unavailable(reason) | RequestError::OutcomeUnknown(reason) => {
                anyhow!("cannot watch: {reason}")
            }
            RequestError::Refused(problem) => anyhow!("cannot watch: {problem}"),
        };
        let options = WatchOptions { values: !self.keys_only, initial: self.initial, after: None };
        let cluster = self.connection.connect().await?;
        let prefixes: Vec<&[u8]> = self.prefixes.iter().map(|prefix| prefix.as_bytes()).collect();
        let mut watch = Watch::start_all(&cluster, &prefixes, options).await.map_err(failed)?;
        loop {
            let event = watch.next().await.map_err(failed)?;
            if event == WatchEvent::Disconnected {
                eprintln!("warning: the connection has ended; the output can be stale until the next `synced`");
                continue;
            }
            let line = if self.json { json_of(event).to_string() } else { self.text_of(&event) };
            if print_or_break(&format!("{line}\n"))?.is_break() {
                return Ok(());
            }
        }
    }

    fn text_of(&self, event: &WatchEvent) -> String {
        let word = |key: &[u8]| escape::field(key).replace(' ', "\\x20");
        match event {
            WatchEvent::Put { key, .. } if self.keys_only => format!("put {}", word(key)),
            WatchEvent::Put { key, item, .. } => format!("put {} {}", word(key), value_field(item)),
            WatchEvent::Delete { key } => format!("delete {}", word(key)),
            WatchEvent::Synced => "synced".into(),
            WatchEvent::Reset => "reset".into(),
            WatchEvent::Disconnected => "disconnected".into(),
        }
    }
}

fn json_of(event: WatchEvent) -> Value {
    match event {
        WatchEvent::Put { item, .. } => {
            let mut item = json!(item);
            if let Some(fields) = item.as_object_mut() {
                fields.insert("event".into(), "put".into());
            }
            item
        }
        WatchEvent::Delete { key } => match std::str::from_utf8(&key) {
            Ok(text) => json!({"event": "delete", "key": text}),
            Err(_) => json!({"event": "delete", "key_b64": STANDARD.encode(&key)}),
        },
        WatchEvent::Synced => json!({"event": "synced"}),
        WatchEvent::Reset => json!({"event": "reset"}),
        WatchEvent::Disconnected => json!({"event": "disconnected"}),
    }
}
