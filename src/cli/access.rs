//! `dunlin namespace`, `dunlin user`, `dunlin token`: what holds for which keys, and who may do what.

use super::cluster::{AdminArgs, columns};
use super::exit::Failure;
use super::login::Secret;
use super::password::read_password;
use crate::client::{Method, escaped};
use crate::policy::{BlindWrites, Conflicts, KeyPrefix};
use crate::runtime::access::{BearerToken, Grant, NewToken, TokenRequest, UserRequest};
use crate::runtime::settings::parse_duration;
use crate::store::Compression;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Say what holds for the keys with a prefix, in the whole cluster
#[derive(Subcommand)]
pub(super) enum NamespaceCommand {
    /// Set all that holds for the keys with a prefix: what is not said is as for other keys
    Set(SetNamespace),
    /// Show all namespaces
    List(Listed),
    /// Let the keys with a prefix be like others again
    Remove(RemoveNamespace),
}

/// Let people and programs in, and say what they may do
#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// Add a user, or change what one may do. The first one must be an admin: from then on nobody unknown is let in
    Add(AddUser),
    /// Show all users
    List(Listed),
    /// Remove a user
    Remove(RemoveUser),
    /// Give a user another password
    Password(SetPassword),
}

/// Let programs in by tokens
#[derive(Subcommand)]
pub(super) enum TokenCommand {
    /// Make a token and print it: it is not shown again
    Create(CreateToken),
    /// Show all tokens, without their secrets
    List(Listed),
    /// Revoke a token: the next request with it is refused
    Revoke(RevokeToken),
}

#[derive(Args)]
pub(super) struct SetNamespace {
    /// What the keys begin with, percent-encoded; '' for all keys
    prefix: KeyPrefix,
    /// Values written apart: siblings (all are kept) or newest (the others are lost) [default: siblings]
    #[arg(long, value_parser = named::<Conflicts>)]
    conflicts: Option<Conflicts>,
    /// Writes that do not say what they have seen: overwrite, sibling or reject [default: overwrite]
    #[arg(long, value_parser = named::<BlindWrites>)]
    blind_writes: Option<BlindWrites>,
    /// Time to live of what is written without one: 10m, 7d
    #[arg(long, value_parser = duration)]
    ttl: Option<Duration>,
    /// Replicas a read waits for: 1..N, one, quorum, all
    #[arg(long)]
    r: Option<String>,
    /// Durable copies a write waits for: 1..N, one, quorum, all
    #[arg(long)]
    w: Option<String>,
    /// May other nodes stand in for replicas that cannot be reached?
    #[arg(long)]
    sloppy: Option<bool>,
    /// How what is written from now on is stored: none, lz4 (cheap) or zstd (shorter) [default: each node's storage.compression]
    #[arg(long, value_parser = named::<Compression>)]
    compression: Option<Compression>,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct RemoveNamespace {
    /// As `dunlin namespace list` shows it
    prefix: KeyPrefix,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct Listed {
    #[command(flatten)]
    asked: AdminArgs,
}

/// A password, from wherever it comes.
#[derive(Args)]
struct PasswordArgs {
    /// The password; others on this machine see arguments [default: asked for, or the first line of standard input]
    #[arg(long, env = "DUNLIN_PASSWORD", hide_env_values = true)]
    password: Option<Secret>,
}

#[derive(Args)]
pub(super) struct AddUser {
    /// The user's name; that of a certificate is its common name
    name: String,
    /// What may be done: metrics, read, write or admin, the first three also for the keys with a prefix alone (read:logs/);
    /// may be said several times
    #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]")]
    roles: Vec<Grant>,
    /// The user has none, and is let in by certificate alone
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    password: PasswordArgs,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct RemoveUser {
    /// The user's name
    name: String,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct SetPassword {
    /// The user's name
    name: String,
    #[command(flatten)]
    password: PasswordArgs,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct CreateToken {
    /// What may be done with it: metrics, read, write or admin, the first three also for the keys with a prefix alone;
    /// may be said several times
    #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]")]
    roles: Vec<Grant>,
    /// How long it is good for: 1h, 30d [default: until it is revoked]
    #[arg(long, value_parser = duration)]
    expires: Option<Duration>,
    /// What it is for
    #[arg(long, default_value = "")]
    note: String,
    #[command(flatten)]
    asked: AdminArgs,
}

#[derive(Args)]
pub(super) struct RevokeToken {
    /// As `dunlin token list` shows it
    id: String,
    #[command(flatten)]
    asked: AdminArgs,
}

impl NamespaceCommand {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Set(set) => set.run(),
            Self::List(Listed { asked }) => {
                asked.print("/admin/namespaces", |answer| table(answer, "namespaces", &NAMESPACE_COLUMNS))
            }
            Self::Remove(RemoveNamespace { prefix, asked }) => {
                asked.request(Method::DELETE, &namespace_path(&prefix), None)
            }
        }
    }
}

impl SetNamespace {
    fn run(self) -> Result<(), Failure> {
        let Self { prefix, conflicts, blind_writes, ttl, r, w, sloppy, compression, asked } = self;
        let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let members = [
            ("conflicts", json!(conflicts)),
            ("blind_writes", json!(blind_writes)),
            ("ttl_ms", json!(ttl_ms)),
            ("r", json!(r)),
            ("w", json!(w)),
            ("sloppy", json!(sloppy)),
            ("compression", json!(compression)),
        ];
        let given = members.into_iter().filter(|(_, value)| !value.is_null());
        let namespace: Map<String, Value> = given.map(|(name, value)| (name.to_owned(), value)).collect();
        let namespace = Value::Object(namespace).to_string();
        let set: Value = asked.request(Method::PUT, &namespace_path(&prefix), Some(namespace))?;
        asked.show(&set, "")
    }
}

impl UserCommand {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add(AddUser { name, roles, no_password, password, asked }) => {
                let password = if no_password { None } else { Some(password.read()?) };
                set_user(&asked, &name, &UserRequest { password, grants: Some(roles) })
            }
            Self::List(Listed { asked }) => asked.print("/admin/users", |answer| table(answer, "users", &USER_COLUMNS)),
            Self::Remove(RemoveUser { name, asked }) => asked.request(Method::DELETE, &user_path(&name), None),
            Self::Password(SetPassword { name, password, asked }) => {
                set_user(&asked, &name, &UserRequest { password: Some(password.read()?), grants: None })
            }
        }
    }
}

impl TokenCommand {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(CreateToken { roles, expires, note, asked }) => {
                let ttl_ms = expires.map(|expires| u64::try_from(expires.as_millis()).unwrap_or(u64::MAX));
                let request = TokenRequest { grants: roles, ttl_ms, note };
                let token: NewToken = asked.request(Method::POST, "/admin/tokens", Some(json!(request).to_string()))?;
                asked.show(&token, &format!("{}\n", token.token))
            }
            Self::List(Listed { asked }) => {
                asked.print("/admin/tokens", |answer| table(answer, "tokens", &TOKEN_COLUMNS))
            }
            Self::Revoke(RevokeToken { id, asked }) => {
                // A whole token has no business in a path, which is logged.
                let id = BearerToken::parse(&id).map_or(id, |token| token.id().to_owned());
                asked.request(Method::DELETE, &format!("/admin/tokens/{}", escaped(id.as_bytes())), None)
            }
        }
    }
}

impl PasswordArgs {
    fn read(self) -> Result<String, Failure> {
        match self.password {
            Some(password) => Ok(password.reveal()),
            None => read_password().map_err(|error| Failure::new(format!("no password: {error}"))),
        }
    }
}

const NAMESPACE_COLUMNS: [&str; 8] =
    ["prefix", "conflicts", "blind_writes", "ttl_ms", "r", "w", "sloppy", "compression"];
const USER_COLUMNS: [&str; 3] = ["name", "grants", "has_password"];
const TOKEN_COLUMNS: [&str; 5] = ["id", "grants", "created_at", "expires_at", "note"];

fn set_user(asked: &AdminArgs, name: &str, request: &UserRequest) -> Result<(), Failure> {
    asked.request(Method::PUT, &user_path(name), Some(json!(request).to_string()))
}

fn user_path(name: &str) -> String {
    format!("/admin/users/{}", escaped(name.as_bytes()))
}

fn namespace_path(prefix: &KeyPrefix) -> String {
    format!("/admin/namespaces/{}", escaped(prefix.as_bytes()))
}

fn table(answer: &Value, list: &str, members: &[&str]) -> String {
    let mut rows = vec![members.iter().map(|name| name.to_uppercase()).collect::<Vec<_>>()];
    for item in answer.get(list).and_then(Value::as_array).into_iter().flatten() {
        rows.push(members.iter().map(|name| cell(item.get(*name))).collect());
    }
    columns(&rows)
}

/// Grants as they are given to `--role`, other values as they are.
fn cell(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => "-".into(),
        Some(Value::String(text)) if text.is_empty() => "''".into(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(grants)) => {
            let grants = grants.iter().filter_map(|grant| serde_json::from_value::<Grant>(grant.clone()).ok());
            grants.map(|grant| grant.to_string()).collect::<Vec<_>>().join(" ")
        }
        Some(value) => value.to_string(),
    }
}

/// A value by the name it has in JSON.
fn named<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_value(Value::from(text)).map_err(|error| error.to_string())
}

/// A bare number is one of seconds, as in the header `Dunlin-TTL`.
fn duration(text: &str) -> Result<Duration, String> {
    let given = match text.parse::<u64>() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => parse_duration(text),
    };
    given.filter(|given| !given.is_zero()).ok_or_else(|| "10m, 1h, 7d or a number of seconds is expected".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_shows_grants_as_they_are_given() {
        let answer = json!({"users": [{"name": "a", "has_password": true, "grants": [{"role": "read", "prefix": "x/"}, {"role": "metrics"}]}]});
        let text = table(&answer, "users", &USER_COLUMNS);
        assert!(text.contains("a     read:x/ metrics  true"), "{text}");
    }

    #[test]
    fn lives_are_told_in_days_or_seconds() {
        let seconds = |text| duration(text).map(|duration| duration.as_secs());
        assert_eq!((seconds("30d"), seconds("600"), seconds("10m")), (Ok(2_592_000), Ok(600), Ok(600)));
        assert!(seconds("0").is_err() && seconds("soon").is_err());
    }

    #[test]
    fn names_are_those_of_the_api() {
        assert_eq!(named::<Conflicts>("newest"), Ok(Conflicts::Newest));
        assert!(named::<BlindWrites>("refuse").unwrap_err().contains("`reject`"));
    }
}
