//! `dunlin namespace`, `dunlin auth`, `dunlin user` and `dunlin token`: per-prefix settings and access control.

use crate::namespace_file::{Apply, ForceArgs, Listing};
use crate::process::consistency::consistency_parser;
use crate::process::exit::usage;
use crate::process::password::read_password;
use crate::process::prefix::new_prefix;
use crate::process::table::columns;
use crate::remote::admin::AdminArgs;
use crate::remote::login::Secret;
use anyhow::{Result, anyhow, bail};
use bytesize::ByteSize;
use clap::{Args, Subcommand};
use dunlin_api::{
    Authentication, Consistency, EffectiveSetting, EffectiveSettings, Grant, NamespaceInfo, NamespacePatch, Namespaces,
    NewToken, ScopedToken, ScopedTokenRequest, TokenRequest, UserInfo, UserRequest, Users, ValueType,
};
use dunlin_client::{Method, escaped};
use dunlin_host::settings::parse_size;
use dunlin_model::policy::{BlindWrites, Conflicts, DefaultTtl, KeyPrefix};
use dunlin_service::auth::BearerToken;
use dunlin_store::Compression;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Manage per-prefix settings (consistency, type, partition keys, TTL, quorums, conflicts, compression, indexes, quota)
#[derive(Subcommand)]
pub(super) enum NamespaceCommand {
    /// Change the named settings of a key prefix, and print the result
    ///
    /// Creates the namespace if necessary. Omitted options keep their values, and settings without a value are inherited
    /// from shorter prefixes. A prefix with keys can become strong. Any other change of the consistency, type or partition keys needs a prefix without keys.
    Set(SetNamespace),
    /// Show the settings that apply to a key, and the namespace that each comes from
    Show {
        /// Key or key prefix, percent-encoded
        key: KeyPrefix,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List all namespaces, with the settings that they have
    List(AdminArgs),
    /// Print all namespaces as a TOML file for `dunlin namespace apply` and `dunlin dev --namespaces`
    Export(AdminArgs),
    /// Make the namespaces match a TOML file, and print the difference
    ///
    /// A namespace loses the settings that the file omits. All changes are checked before the first one is made, and the
    /// command can be repeated.
    Apply(Apply),
    /// Remove the settings for a key prefix; the keys are not deleted
    Remove {
        /// Key prefix, as shown by `dunlin namespace list`
        prefix: KeyPrefix,
        #[command(flatten)]
        force: ForceArgs,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Turn authentication on or off
#[derive(Subcommand)]
pub(super) enum AuthCommand {
    /// Show whether authentication is on
    Status(AdminArgs),
    /// Reject clients without credentials. Creating a user or token also does this
    Enable(AdminArgs),
    /// Give clients without credentials all permissions; users and tokens are kept
    ///
    /// If no admin is left, authenticate with the admin-token file in the data directory of the node at --url.
    Disable(AdminArgs),
}

/// Manage users and their roles
#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// Create or update a user, and print the result
    ///
    /// The first user must be an admin. The command turns authentication on, until `dunlin auth disable`.
    Add(AddUser),
    /// List all users
    List(AdminArgs),
    /// Remove a user
    Remove {
        /// User name
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Change a user's password
    Password {
        /// User name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Manage bearer tokens
#[derive(Subcommand)]
pub(super) enum TokenCommand {
    /// Create a token and print it; it cannot be shown again
    Create {
        /// Role to grant: metrics, read, write or admin. All but admin accept a key prefix, e.g. read:logs/. Repeatable
        #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]", value_parser = new_grant)]
        roles: Vec<Grant>,
        /// Lifetime of the token, e.g. 1h or 30d [default: until revoked]
        #[arg(long, value_parser = duration)]
        expires: Option<Duration>,
        /// Description of the token's purpose
        #[arg(long, default_value = "")]
        note: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Create a scoped token for a browser or a link, and print it
    ///
    /// The token is not stored, and ends with the credential that runs this command. It needs no admin.
    Scoped {
        /// Role to grant: read or write, with a percent-encoded key prefix, e.g. write:cart/ada/. Repeatable with the same role
        #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]", value_parser = new_grant)]
        roles: Vec<Grant>,
        /// Grant the role for exactly this key, taken literally, instead of a prefix
        #[arg(long)]
        key: Option<OsString>,
        /// Lifetime of the token, at most 30d
        #[arg(long, alias = "ttl", value_parser = duration, default_value = "1h")]
        expires: Duration,
        /// Name of the visitor, with which a renewed token continues the work of the old one
        #[arg(long)]
        subject: Option<String>,
        /// Allow reading the history, including deleted values and their writers
        #[arg(long)]
        history: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List all tokens, without their secrets
    List(AdminArgs),
    /// Revoke a token
    Revoke {
        /// Token id, as shown by `dunlin token list`
        id: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Args)]
pub(super) struct SetNamespace {
    /// Key prefix, percent-encoded; '' matches all keys
    #[arg(value_parser = new_prefix)]
    prefix: KeyPrefix,
    /// How to handle concurrent writes: auto (the newest plain write wins, other values are kept), siblings (keep all)
    /// or newest (discard the others) [default: auto]
    #[arg(long, value_parser = named::<Conflicts>)]
    conflicts: Option<Conflicts>,
    /// How to handle writes without a context: overwrite, sibling or reject [default: overwrite]
    #[arg(long, value_parser = named::<BlindWrites>)]
    blind_writes: Option<BlindWrites>,
    /// Strong makes the keys linearizable and allows transactions.
    /// [default: unchanged, or that of a shorter prefix]
    #[arg(long, value_parser = consistency_parser())]
    consistency: Option<Consistency>,
    /// With counter, the keys are eventual counters whose concurrent increments add up.
    /// [default: unchanged, or that of a shorter prefix]
    #[arg(long = "type", value_name = "TYPE", value_parser = named::<ValueType>)]
    value_type: Option<ValueType>,
    /// Store the keys that share N segments after the prefix in one partition: with chat/ and 1, all keys under
    /// chat/ROOM/. [default: each key is placed by its whole name]
    #[arg(long, value_name = "N")]
    partition_segments: Option<u64>,
    /// Default time to live, e.g. 10m or 7d, or none to override that of a shorter prefix
    #[arg(long, value_parser = default_ttl)]
    ttl: Option<DefaultTtl>,
    /// Read quorum: 1..N, one, quorum, local_quorum or all
    #[arg(long)]
    r: Option<String>,
    /// Write quorum: 1..N, one, quorum, local_quorum or all
    #[arg(long)]
    w: Option<String>,
    /// Allow fallback nodes to replace unreachable replicas
    #[arg(long)]
    sloppy: Option<bool>,
    /// Compression of new values: none, lz4 (faster) or zstd (smaller) [default: each node's storage.compression]
    #[arg(long, value_parser = named::<Compression>)]
    compression: Option<Compression>,
    /// Add an index for `dunlin find` on this field: a JSON Pointer such as /city, '' for the whole value as bytes, or
    /// '#' for it as JSON. Repeatable
    #[arg(long = "index", alias = "indexes", value_name = "FIELD")]
    indexes: Vec<String>,
    /// Remove the index on this field. Repeatable
    #[arg(long, value_name = "FIELD")]
    drop_index: Vec<String>,
    /// Quota for one copy of all data with this prefix, e.g. 1000000 or 10GiB [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_bytes: Option<ByteSize>,
    /// Keep every change of the strong keys for this long, e.g. 24h, for `dunlin changes` and `dunlin history`
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    history: Option<Duration>,
    /// Remove these settings, so that they are inherited
    #[arg(long, value_name = "SETTING,...", value_delimiter = ',', value_parser = SETTINGS)]
    unset: Vec<String>,
    #[command(flatten)]
    force: ForceArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The option for supplying a password.
#[derive(Args)]
pub(super) struct PasswordArgs {
    /// Password; arguments are visible to other local users [default: prompt, or read a line from standard input]
    #[arg(long, env = "DUNLIN_PASSWORD", hide_env_values = true)]
    password: Option<Secret>,
}

#[derive(Args)]
pub(super) struct AddUser {
    /// User name; for certificate authentication, the certificate's common name
    name: String,
    /// Role to grant: metrics, read, write or admin. All but admin accept a key prefix, e.g. read:logs/. Repeatable
    #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]", value_parser = new_grant)]
    roles: Vec<Grant>,
    /// Set no password. An existing user keeps its password, and a new one can only use a client certificate
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    password: PasswordArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

impl AuthCommand {
    pub(super) fn run(self) -> Result<()> {
        let describe =
            |state: &Authentication| format!("authentication is {}\n", if state.enabled { "on" } else { "off" });
        let (admin, state) = match self {
            Self::Status(admin) => return admin.print("/admin/auth", describe),
            Self::Enable(admin) => (admin, Authentication { enabled: true }),
            Self::Disable(admin) => (admin, Authentication { enabled: false }),
        };
        admin.request::<()>(Method::PUT, "/admin/auth", Some(json!(state).to_string()))?;
        admin.show(&state, &describe(&state))
    }
}

impl NamespaceCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Set(set) => set.run(),
            Self::Show { key, admin } => admin.print(&namespace_path(&key), settings_table),
            Self::List(admin) => admin.print("/admin/namespaces", Listing::to_table),
            Self::Export(admin) => admin.print("/admin/namespaces", Listing::to_toml),
            Self::Apply(apply) => apply.run(),
            Self::Remove { prefix, force, admin } => {
                let Namespaces { namespaces, .. } = admin.request(Method::GET, "/admin/namespaces", None)?;
                admin.request::<()>(Method::DELETE, &force.add_to(&namespace_path(&prefix)), None)?;
                report_reach(&admin, &prefix, &namespaces)
            }
        }
    }
}

impl SetNamespace {
    fn run(self) -> Result<()> {
        let Self { prefix, admin, .. } = &self;
        let Namespaces { namespaces, used_bytes, .. } = admin.request(Method::GET, "/admin/namespaces", None)?;
        let own = namespaces.iter().find(|other| other.prefix == *prefix);
        let before = own.map(|own| own.settings.clone()).unwrap_or_default();
        let changes = self.patch(before.indexes.as_deref().unwrap_or_default())?;
        let path = self.force.add_to(&namespace_path(prefix));
        let set: Value = admin.request(Method::PATCH, &path, Some(json!(changes).to_string()))?;
        let listing: Listing = serde_json::from_value(json!({"namespaces": [set], "used_bytes": used_bytes}))?;
        admin.show(&set, &listing.to_table())?;
        report_reach(admin, prefix, &namespaces)
    }

    /// Returns all indexes after the change, unless the options name none.
    fn indexes_after(&self, before: &[String]) -> Result<Option<Vec<String>>> {
        if self.indexes.is_empty() && self.drop_index.is_empty() {
            return Ok(None);
        }
        if let Some(field) = self.drop_index.iter().find(|field| !before.contains(field)) {
            bail!("the namespace has no index on {field:?}, only on {before:?}");
        }
        let mut indexes = before.to_vec();
        indexes.retain(|field| !self.drop_index.contains(field));
        for field in &self.indexes {
            if !indexes.contains(field) {
                indexes.push(field.clone());
            }
        }
        Ok(Some(indexes))
    }

    /// Returns the changes that the options name, for a namespace that has these `indexes`.
    fn patch(&self, indexes: &[String]) -> Result<NamespacePatch> {
        let options = [
            ("conflicts", "conflicts", json!(self.conflicts)),
            ("blind-writes", "blind_writes", json!(self.blind_writes)),
            ("consistency", "consistency", json!(self.consistency)),
            ("partition-segments", "partition_segments", json!(self.partition_segments)),
            ("type", "type", json!(self.value_type)),
            ("ttl", "ttl_ms", json!(self.ttl)),
            ("r", "r", json!(self.r)),
            ("w", "w", json!(self.w)),
            ("sloppy", "sloppy", json!(self.sloppy)),
            ("max-bytes", "max_bytes", json!(self.max_bytes.map(|size| size.as_u64()))),
            (
                "history",
                "history_ms",
                json!(self.history.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))),
            ),
            ("compression", "compression", json!(self.compression)),
            ("index", "indexes", json!(self.indexes_after(indexes)?)),
        ];
        let mut fields = Map::new();
        for (option, field, value) in options {
            match (value, self.unset.iter().any(|name| name == option)) {
                (Value::Null, false) => {}
                (Value::Null, true) => _ = fields.insert(field.into(), Value::Null),
                (value, false) => _ = fields.insert(field.into(), value),
                (_, true) => return Err(usage(format!("--{option} cannot be combined with --unset {option}"))),
            }
        }
        Ok(NamespacePatch(fields))
    }
}

impl AddUser {
    fn run(self) -> Result<()> {
        let Self { name, roles, no_password, password, admin } = self;
        let Users { users } = admin.request(Method::GET, "/admin/users", None)?;
        let before = users.into_iter().find(|user| user.name == name);
        let password = if no_password { None } else { Some(password.read()?) };

        let has_password = password.is_some() || before.as_ref().is_some_and(|user| user.has_password);
        let request = UserRequest { password, grants: Some(roles.clone()) };
        // Another admin may have removed or created the user while the command waited for the password.
        if before.is_some() {
            update_user(&admin, &name, &request)?;
        } else {
            admin.create(&user_path(&name), &request)?;
        }
        for grant in before.iter().flat_map(|user| &user.grants).filter(|old| !roles.contains(old)) {
            eprintln!("removed the role {grant}, because --role names all roles");
        }
        let user = UserInfo { name, grants: roles, has_password };
        admin.show(&user, &table(&json!({"users": [user]}), "users", &USER_COLUMNS))
    }
}

impl UserCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Add(add) => add.run(),
            Self::List(admin) => admin.print("/admin/users", |response| table(response, "users", &USER_COLUMNS)),
            Self::Remove { name, admin } => remove_credential(&admin, "user", &name),
            Self::Password { name, password, admin } => {
                update_user(&admin, &name, &UserRequest { password: Some(password.read()?), grants: None })
            }
        }
    }
}

impl TokenCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Create { roles, expires, note, admin } => {
                let ttl_ms = expires.map(|expires| u64::try_from(expires.as_millis()).unwrap_or(u64::MAX));
                let request = TokenRequest { grants: roles, ttl_ms, note };
                let response = admin.send(Method::POST, "/admin/tokens", Some(json!(request).to_string()))?;
                // The token works although it is not durable, and cannot be shown later.
                if !response.status.is_success()
                    && let Some(token) = response.problem().and_then(|problem| problem.token)
                {
                    admin.show(&json!({"token": token}), &format!("{token}\n"))?;
                    eprintln!(
                        "warning: this token is valid, so use it or revoke it. Repeating the command creates another one"
                    );
                }
                let token: NewToken = admin.parse("/admin/tokens", &response)?;
                admin.show(&token, &format!("{}\n", token.token))
            }
            Self::Scoped { roles, key, expires, subject, history, admin } => {
                let role = match roles.as_slice() {
                    [first, others @ ..] if others.iter().all(|other| other.role == first.role) => first.role,
                    _ => return Err(usage("a scoped token has the same role for all its prefixes".to_owned())),
                };
                let prefixes: Vec<&[u8]> = roles.iter().map(|grant| grant.prefix.as_bytes()).collect();
                let request = match key {
                    None => ScopedTokenRequest::new(&prefixes, role, expires),
                    Some(_) if prefixes.iter().any(|prefix| !prefix.is_empty()) => {
                        return Err(usage("--key needs a role without a prefix, such as --role read".to_owned()));
                    }
                    Some(key) => ScopedTokenRequest::for_key(key.as_bytes(), role, expires),
                };
                let body = json!(ScopedTokenRequest { subject, history, ..request }).to_string();
                let token: ScopedToken = admin.request(Method::POST, "/auth/scoped-tokens", Some(body))?;
                admin.show(&token, &format!("{}\n", token.token))
            }
            Self::List(admin) => admin.print("/admin/tokens", |response| table(response, "tokens", &TOKEN_COLUMNS)),
            Self::Revoke { id, admin } => {
                // Request paths are logged, so send only the id if the user passed a whole token.
                let id = BearerToken::parse(id.trim()).map_or(id, |token| token.id().to_owned());
                remove_credential(&admin, "token", &id)
            }
        }
    }
}

impl PasswordArgs {
    fn read(self) -> Result<String> {
        match self.password {
            Some(password) => Ok(password.reveal()),
            None => read_password().map_err(|error| anyhow!("cannot read the password: {error}")),
        }
    }
}

/// The options of `namespace set` that can be unset.
const SETTINGS: [&str; 13] = [
    "conflicts",
    "blind-writes",
    "ttl",
    "r",
    "w",
    "sloppy",
    "compression",
    "index",
    "max-bytes",
    "history",
    "consistency",
    "type",
    "partition-segments",
];

const USER_COLUMNS: [&str; 3] = ["name", "grants", "has_password"];
const TOKEN_COLUMNS: [&str; 6] = ["id", "grants", "created_at", "expires_at", "created_by", "note"];

/// Names the effects that a change of the namespace `prefix` has had beyond its own settings.
fn report_reach(admin: &AdminArgs, prefix: &KeyPrefix, before: &[NamespaceInfo]) -> Result<()> {
    let Namespaces { namespaces: after, .. } = admin.request(Method::GET, "/admin/namespaces", None)?;
    for note in crate::reach::notes(prefix, before, &after) {
        eprintln!("note: {note}");
    }
    Ok(())
}

/// Removes a credential of the `kind` user or token.
fn remove_credential(admin: &AdminArgs, kind: &str, name: &str) -> Result<()> {
    // The caller may be unable to ask afterwards, and a failure to ask must not prevent the removal.
    let get = |path: &str| admin.request::<Value>(Method::GET, path, None).unwrap_or_default();
    let plural = format!("{kind}s");
    // The audit log would report the listing of any other caller as a second denied request.
    let caller: Value = admin.request(Method::GET, "/whoami", None)?;
    let mut grants = caller.get("grants").and_then(Value::as_array).into_iter().flatten();
    let is_admin = grants.any(|grant| grant.get("role").is_some_and(|role| role == "admin"));
    let listed = if is_admin { get(&format!("/admin/{plural}")) } else { Value::Null };
    let is_last = listed.get(&plural).and_then(Value::as_array).is_some_and(|all| all.len() == 1);
    let needs_note = is_last && get("/admin/auth").get("enabled") == Some(&Value::Bool(true));
    admin.request::<()>(Method::DELETE, &format!("/admin/{plural}/{}", escaped(name.as_bytes())), None)?;
    if needs_note {
        eprintln!(
            "note: that was the last {kind}, but authentication stays on. The file admin-token in the data directory of a \
             node still works, and `dunlin auth disable` turns authentication off"
        );
    }
    Ok(())
}

fn update_user(admin: &AdminArgs, name: &str, request: &UserRequest) -> Result<()> {
    admin.request(Method::PATCH, &user_path(name), Some(json!(request).to_string()))
}

fn user_path(name: &str) -> String {
    format!("/admin/users/{}", escaped(name.as_bytes()))
}

fn namespace_path(prefix: &KeyPrefix) -> String {
    format!("/admin/namespaces/{}", escaped(prefix.as_bytes()))
}

fn settings_table(response: &EffectiveSettings) -> String {
    let rows = response.settings.iter().map(|EffectiveSetting { setting, value, namespace }| {
        let origin = namespace.as_ref().map_or("default".into(), |prefix| format!("namespace {prefix:?}"));
        [setting.clone(), cell(Some(value)), origin]
    });
    columns(&["SETTING", "VALUE", "ORIGIN"], rows)
}

pub(super) fn table(response: &Value, list: &str, members: &[&str]) -> String {
    let header = Vec::from_iter(members.iter().map(|name| name.to_uppercase()));
    let items = response.get(list).and_then(Value::as_array).into_iter().flatten();
    let rows = items.map(|item| Vec::from_iter(members.iter().map(|name| cell(item.get(*name)))));
    columns(&Vec::from_iter(header.iter().map(String::as_str)), rows)
}

/// Formats a JSON value as a table cell. Grants use the syntax of `--role`.
fn cell(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => "-".into(),
        Some(Value::String(text)) if text.is_empty() => "''".into(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(items)) if items.iter().all(Value::is_string) => {
            items.iter().map(|item| cell(Some(item))).collect::<Vec<_>>().join(" ")
        }
        Some(Value::Array(grants)) => {
            let grants = grants.iter().filter_map(|grant| serde_json::from_value::<Grant>(grant.clone()).ok());
            grants.map(|grant| grant.to_string()).collect::<Vec<_>>().join(" ")
        }
        Some(value) => value.to_string(),
    }
}

/// Parses an enum from the name that it has in the HTTP API.
fn named<T: DeserializeOwned>(text: &str) -> Result<T> {
    Ok(serde_json::from_value(Value::from(text))?)
}

fn new_grant(text: &str) -> Result<Grant> {
    let grant: Grant = text.parse()?;
    if let Some((role, prefix)) = text.split_once(':') {
        // An unset shell variable must not widen the grant.
        if prefix.is_empty() {
            bail!("the prefix is empty; for all keys, write '{role}' without a colon");
        }
        new_prefix(prefix)?;
    }
    Ok(grant)
}

fn default_ttl(text: &str) -> Result<DefaultTtl> {
    if text == "none" {
        return Ok(DefaultTtl::Unlimited);
    }
    Ok(DefaultTtl::Millis(u64::try_from(duration(text)?.as_millis()).unwrap_or(u64::MAX)))
}

/// Parses a positive duration. A bare number means seconds, as in the `Dunlin-TTL` header.
fn duration(text: &str) -> Result<Duration> {
    let given = crate::process::duration::duration(text)?;
    if given.is_zero() {
        bail!("expected a duration above 0, such as 10m, 1h or 7d");
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_grants_in_role_syntax() {
        let response = json!({"users": [{"name": "a", "has_password": true, "grants": [{"role": "read", "prefix": "x/"}, {"role": "metrics"}]}]});
        let text = table(&response, "users", &USER_COLUMNS);
        assert!(text.contains("a     read:x/ metrics  true"), "{text}");
    }

    #[test]
    fn duration_accepts_units_or_bare_seconds() {
        let seconds = |text| duration(text).map(|duration| duration.as_secs()).ok();
        assert_eq!((seconds("30d"), seconds("600"), seconds("10m")), (Some(2_592_000), Some(600), Some(600)));
        assert!(seconds("0").is_none() && seconds("soon").is_none());
    }

    #[test]
    fn asterisk_in_a_prefix_must_be_escaped() {
        assert!(new_prefix("bank/*").unwrap_err().to_string().contains("'bank/'"));
        assert!(new_grant("read:user/*/cart").is_err());
        assert_eq!(new_grant("read:a%2A").unwrap().prefix.as_bytes(), b"a*");
    }

    #[test]
    fn enum_names_match_the_http_api() {
        assert_eq!(named::<Conflicts>("newest").unwrap(), Conflicts::Newest);
        assert!(named::<BlindWrites>("refuse").unwrap_err().to_string().contains("`reject`"));
    }
}
