//! `dunlin increment` and `dunlin touch`.

use crate::process::block_on::block_on;
use crate::process::exit::ExitStatus;
use crate::process::stdout::print;
use crate::remote::connection::ConnectionArgs;
use crate::remote::idempotency::IdempotencyArgs;
use crate::remote::quorum::QuorumArgs;
use anyhow::Result;
use dunlin_client::{RequestError, TimeToLive};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

/// Add to a decimal value, a counter or a JSON field, and print the sum
///
/// An absent key or field counts as 0. The exit status is 3 after a failure, for example if the value or the sum is not a signed
/// 64-bit integer. After an unknown outcome, the increment is repeated and counts once, unless the key is a counter.
#[derive(clap::Args)]
pub(crate) struct Increment {
    /// The key
    key: OsString,
    /// Add to the integer at this JSON Pointer, e.g. /left, and keep the rest of the value
    #[arg(long, value_name = "POINTER")]
    field: Option<String>,
    /// The number to add
    #[arg(long, default_value_t = 1, allow_negative_numbers = true, value_name = "N")]
    by: i64,
    /// Time to live if the key is created, e.g. 10m or none; an existing key keeps its expiry
    #[arg(long)]
    ttl: Option<String>,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

/// Change only the expiry of a key
///
/// The exit status is 1 if the key has no value, and 3 after any other failure.
#[derive(clap::Args)]
pub(crate) struct Touch {
    /// The key
    key: OsString,
    /// Time to live from now, e.g. 10m, 1h or 7d, or none to remove the expiry
    #[arg(long)]
    ttl: String,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

impl Increment {
    pub(crate) fn run(self) -> ExitCode {
        run(async {
            let cluster = self.connection.connect_for(&self.quorum).await?;
            let parameters = Vec::from_iter(self.quorum.parameters());
            let ttl = self.ttl.map(TimeToLive::from);
            let field = self.field.as_deref();
            let sum = cluster
                .increment_at(self.key.as_bytes(), field, self.by, ttl, &parameters, self.idempotency.key())
                .await?;
            print(&format!("{sum}\n"))
        })
    }
}

impl Touch {
    pub(crate) fn run(self) -> ExitCode {
        run(async {
            let cluster = self.connection.connect().await?;
            Ok(cluster.touch_once(self.key.as_bytes(), self.ttl, self.idempotency.key()).await?)
        })
    }
}

/// Runs a command with the exit statuses of `dunlin get`.
fn run(command: impl Future<Output = Result<()>>) -> ExitCode {
    let Err(error) = block_on(command).and_then(|result| result) else {
        return ExitStatus::OK.into();
    };
    eprintln!("dunlin: {error}");
    match error.downcast_ref() {
        Some(RequestError::Refused(problem)) if problem.code == "not_found" => ExitStatus::FAILED.into(),
        _ => ExitStatus::CLIENT_FAILED.into(),
    }
}
