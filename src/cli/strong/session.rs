//! Executes the commands of `dunlin shell`.

use crate::data::find::QueryArgs;
use crate::data::pages::{RangeArgs, ResultArgs};
use crate::process::{escape, terminal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Parser;
use dunlin_client::{
    Cluster, InvalidResponse, Query, ReadResult, Request, RequestError, Response, TimeToLive, Transaction,
    TransactionOptions,
};
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a transaction survives between two commands. A person may type slowly.
const TRANSACTION_TTL: Duration = Duration::from_secs(600);

/// The TTL of an exclusive transaction, for which a killed shell blocks the prefix. A running shell renews it.
const EXCLUSIVE_TTL: Duration = Duration::from_secs(30);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

const HELP: &str = "\
get KEY             print the value of a key
put KEY VALUE       write a value; quote it if it contains spaces and is not JSON
post PREFIX VALUE   write a value under a new key that sorts by time, and print the key
patch KEY JSON      apply a JSON Merge Patch (an object) or a JSON Patch (an array), and print the new value
delete KEY          delete a key
increment KEY [N]   add N or 1 to a value or a counter, and print the sum; a TTL after N applies to a new key
increment KEY /F N  the same for a JSON field such as /left; N is optional
touch KEY TTL       change only the expiry of a key
list [PREFIX]       print the keys with a prefix; also takes --start, --end, --reverse, --limit, --delimiter and --count
find VALUE          print the keys with a value; also takes those, --prefix, --where and --order-by, like `dunlin find`
begin               begin a transaction, or a nested one
begin PREFIX        begin a transaction that can list and find in PREFIX, and makes it read-only for all other clients
rollback            discard the innermost transaction
commit              commit all open transactions
exit                leave the shell, and discard the open transactions
";

/// The reason that a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("{0}")]
    Usage(&'static str),
    #[error("{}", .0.to_string().trim_start_matches("error: ").trim_end())]
    Arguments(#[from] clap::Error),
    #[error("invalid response: {0}")]
    Response(#[from] InvalidResponse),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Find keys by their values
#[derive(Parser)]
#[command(name = "find")]
struct Find {
    #[command(flatten)]
    query: QueryArgs,
    #[command(flatten)]
    result: ResultArgs,
}

/// List keys in byte order
#[derive(Parser)]
#[command(name = "list")]
struct List {
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    result: ResultArgs,
}

/// A connection, and its open transaction with the nesting depth.
pub(super) struct Session {
    cluster: Cluster,
    open: Option<(Transaction, u64)>,
    /// The exclusive prefix of the transaction that was begun last.
    exclusive: Option<String>,
    renew_at: Instant,
}

fn integer(text: &str) -> Result<i64, CommandError> {
    text.parse().map_err(|_| CommandError::Usage("expected a signed 64-bit integer"))
}

impl Session {
    pub(super) fn new(cluster: Cluster) -> Session {
        Session { cluster, open: None, exclusive: None, renew_at: Instant::now() }
    }

    pub(super) fn depth(&self) -> u64 {
        self.open.as_ref().map_or(0, |(_, depth)| *depth)
    }

    /// Waits for `input`, and meanwhile renews an exclusive transaction for up to [`TRANSACTION_TTL`].
    pub(super) async fn wait_for<T>(&mut self, input: impl Future<Output = T>) -> T {
        let (Some((transaction, _)), Some(_)) = (&self.open, &self.exclusive) else { return input.await };
        let mut input = pin!(input);
        let started = Instant::now();
        while started.elapsed() + EXCLUSIVE_TTL < TRANSACTION_TTL {
            if let Ok(received) = timeout_at(self.renew_at, &mut input).await {
                return received;
            }
            // If the transaction is lost, the next command reports that.
            let _ = transaction.renew().await;
            self.renew_at = Instant::now() + RENEWAL_INTERVAL;
        }
        input.await
    }

    /// Executes one command, and returns its output.
    pub(super) async fn execute(&mut self, words: &[&str]) -> Result<String, CommandError> {
        match words {
            [] => Ok(String::new()),
            ["help"] => Ok(HELP.into()),
            ["get", key] => self.get(key).await,
            ["put", key, value] => {
                self.send(Request::put(key.as_bytes(), (*value).to_owned())).await.map(|_| "ok\n".into())
            }
            ["post", prefix, value] => {
                let response = self.send(Request::post(prefix.as_bytes(), (*value).to_owned())).await?;
                Ok(escape::field(&response.generated_key()?) + "\n")
            }
            ["put" | "post", _, _, ..] => {
                Err(CommandError::Usage("quote a value that contains spaces and is not valid JSON"))
            }
            ["patch", key, patch] => {
                let response = self.send(Request::patch(key.as_bytes(), (*patch).to_owned())).await?;
                Ok(escape::line(&response.body) + "\n")
            }
            ["delete", key] => self.send(Request::delete(key.as_bytes())).await.map(|_| "ok\n".into()),
            ["increment", key, field] if field.starts_with('/') => self.increment_field(key, field, "1").await,
            ["increment", key, field, by] if field.starts_with('/') => self.increment_field(key, field, by).await,
            ["increment", key] => self.increment(key, "1", None).await,
            ["increment", key, by] => self.increment(key, by, None).await,
            ["increment", key, by, ttl] => self.increment(key, by, Some(ttl)).await,
            ["touch", key, ttl] => self.touch(key, ttl).await,
            ["list", ..] => {
                let List { range, result } = List::try_parse_from(words.iter().copied())?;
                self.find(range.query(self.default_prefix()), &result).await
            }
            ["find", ..] => {
                let Find { query, result } = Find::try_parse_from(words.iter().copied())?;
                self.find(query.query(self.default_prefix()), &result).await
            }
            ["begin"] => self.begin(None).await,
            ["begin", prefix] => self.begin(Some(prefix)).await,
            ["rollback"] => self.rollback().await,
            ["commit"] => {
                let (transaction, _) = self.open.take().ok_or(CommandError::Usage("no transaction is open"))?;
                transaction.commit().await?;
                Ok("committed\n".into())
            }
            _ => Err(CommandError::Usage("unknown command, or wrong number of arguments; type `help`")),
        }
    }

    /// Aborts the open transaction. Returns whether there was one.
    pub(super) async fn abort(&mut self) -> bool {
        let Some((transaction, _)) = self.open.take() else { return false };
        // If the abort fails, the transaction expires.
        let _ = transaction.abort().await;
        true
    }

    async fn send(&self, request: Request) -> Result<Response, CommandError> {
        Ok(match &self.open {
            Some((transaction, _)) => transaction.send(request).await?,
            None => self.cluster.send(request).await?,
        })
    }

    async fn get(&self, key: &str) -> Result<String, CommandError> {
        let is_terminal = io::stdout().is_terminal();
        let with_hint = |summary| format!("{summary}; save it with `dunlin get KEY --output FILE`\n");
        // The headers are read first, because a value may have gigabytes. Only the GET explains a failure.
        if is_terminal
            && let Ok(head) = self.send(Request::head(key.as_bytes())).await
            && let Some(summary) = terminal::summary_by_length(&head)
        {
            return Ok(with_hint(summary));
        }
        let line = |value: &[u8]| {
            let summary = terminal::summary(value).filter(|_| is_terminal || terminal::is_binary(value));
            summary.map_or_else(|| escape::line(value) + "\n", with_hint)
        };
        let read = ReadResult::parse(&self.send(Request::get(key.as_bytes())).await?)?;
        let values: String = read.siblings.iter().map(|one| line(&one.value)).collect();
        Ok(match read.siblings.len() + read.omitted.len() {
            0 => "(not found)\n".into(),
            1 => values,
            count => format!("({count} concurrent values)\n{values}"),
        })
    }

    async fn increment(&self, key: &str, by: &str, ttl: Option<&str>) -> Result<String, CommandError> {
        let by = integer(by)?;
        let ttl = ttl.map(|text| TimeToLive::from(text.to_owned()));
        let sum = match &self.open {
            Some((transaction, _)) => transaction.increment_with(key.as_bytes(), by, ttl).await?,
            None => self.cluster.increment_with(key.as_bytes(), by, ttl, &[]).await?,
        };
        Ok(format!("{sum}\n"))
    }

    async fn increment_field(&self, key: &str, field: &str, by: &str) -> Result<String, CommandError> {
        let sum = match &self.open {
            Some((transaction, _)) => transaction.increment_field(key.as_bytes(), field, integer(by)?).await?,
            None => self.cluster.increment_field(key.as_bytes(), field, integer(by)?).await?,
        };
        Ok(format!("{sum}\n"))
    }

    async fn touch(&self, key: &str, ttl: &str) -> Result<String, CommandError> {
        let ttl = ttl.to_owned();
        match &self.open {
            Some((transaction, _)) => transaction.touch(key.as_bytes(), ttl).await?,
            None => self.cluster.touch(key.as_bytes(), ttl).await?,
        }
        Ok("ok\n".into())
    }

    /// In an exclusive transaction, the default prefix is that of the transaction.
    fn default_prefix(&self) -> &[u8] {
        if self.open.is_some() { self.exclusive.as_deref().unwrap_or_default().as_bytes() } else { b"" }
    }

    async fn find(&self, query: Query, result: &ResultArgs) -> Result<String, CommandError> {
        let query = result.apply(if result.is_count() { query.count_only() } else { query });
        let page = match &self.open {
            Some((transaction, _)) => query.all(|request| transaction.send(request)).await?,
            None => query.all(|request| self.cluster.send(request)).await?,
        };
        if page.skipped > 0 {
            eprintln!("warning: {}", dunlin_client::skipped_warning(page.skipped));
        }
        if result.is_count() {
            return Ok(format!("{}\n", page.count));
        }
        let line = |key: &[u8]| match std::str::from_utf8(key) {
            Ok(_) => escape::field(key) + "\n",
            Err(_) => format!("(base64) {}\n", STANDARD.encode(key)),
        };
        Ok(page.items.iter().map(|found| line(&found.key)).collect())
    }

    async fn begin(&mut self, exclusive: Option<&str>) -> Result<String, CommandError> {
        match (&mut self.open, exclusive) {
            (Some(_), Some(_)) => return Err(CommandError::Usage("only the outermost transaction can have a prefix")),
            (Some((transaction, depth)), None) => *depth = transaction.begin_nested().await?,
            (None, _) => {
                let options = TransactionOptions {
                    ttl: Some(if exclusive.is_some() { EXCLUSIVE_TTL } else { TRANSACTION_TTL }),
                    exclusive: exclusive.map(Vec::from),
                };
                self.open = Some((Transaction::begin(&self.cluster, &options).await?, 1));
                self.exclusive = exclusive.map(str::to_owned);
                self.renew_at = Instant::now() + RENEWAL_INTERVAL;
            }
        }
        Ok(format!("depth {}\n", self.depth()))
    }

    async fn rollback(&mut self) -> Result<String, CommandError> {
        match &mut self.open {
            None => return Err(CommandError::Usage("no transaction is open")),
            Some((_, 1)) => _ = self.abort().await,
            // A failure may mean that the transaction is lost. Counting down still lets the user leave it.
            Some((transaction, depth)) => {
                let rolled_back = transaction.rollback().await;
                if !matches!(rolled_back, Err(RequestError::Unavailable(_))) {
                    *depth -= 1;
                }
                rolled_back?;
            }
        }
        Ok(format!("depth {}\n", self.depth()))
    }
}
