//! Log output setup.

use dunlin_host::settings::{Log, LogFormat, LogLevel};
use std::io;
use std::sync::Arc;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::log_writer::LogWriter;
use crate::process::escape::{self, Escaped};

/// Sends logs to standard error. Dependencies are limited to `warn`, because their lower levels log every packet.
pub(super) fn start(settings: &Log) -> io::Result<()> {
    let level = match settings.level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    let targets = Targets::new().with_default(level.min(LevelFilter::WARN)).with_target("dunlin", level);
    // Audit events are logged regardless of the configured level.
    let targets = targets.with_target("dunlin::audit", level.max(LevelFilter::INFO));
    let writer = match settings.format {
        LogFormat::Text => LogWriter::start(io::stderr())?,
        LogFormat::Json => LogWriter::start(Escaped(io::stderr()))?,
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(Arc::new(writer));
    let registry = tracing_subscriber::registry().with(targets);
    let started = match settings.format {
        LogFormat::Text => {
            let fields = debug_fn(|writer, field, value| match (field.name(), escape::line(format!("{value:?}"))) {
                ("message", text) => writer.write_str(&text),
                (name, text) => write!(writer, "{name}={text}"),
            });
            let lines = lines.fmt_fields(fields.delimited(" "));
            registry.with(lines.with_ansi(io::IsTerminal::is_terminal(&io::stderr()))).try_init()
        }
        LogFormat::Json => registry.with(lines.json()).try_init(),
    };
    // This only fails if a subscriber is already installed, which then stays in use.
    drop(started);
    Ok(())
}
