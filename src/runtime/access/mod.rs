//! Who may do what, and what holds for which keys: the cluster's policies, understood. One page: docs/policies.md.
//!
//! ```text
//!   Policies (text, replicated) --publish--> Rules (one immutable snapshot) <--one load per request-- HTTP
//!   operator --> AccessDesk --> Control, durable here, then in force everywhere within seconds
//! ```
//!
//! Owns: roles, namespaces, users, tokens, how a client proves who it is. Must not know: HTTP's words, how policies
//! spread. Invariants: what cannot be understood grants nothing; no secret is kept, logged or shown, only what it can be
//! checked against; a request pays nothing while nobody is known, and a hash for a bearer token.

mod caller;
mod compression;
mod desk;
mod gate;
mod password;
mod role;
mod rules;
mod token;

pub use crate::runtime::data_dir::ADMIN_TOKEN_FILE;
pub use caller::Caller;
pub use compression::NamespaceCompression;
pub use desk::{AccessAdmin, AccessError, NewToken, TokenRequest, UserRequest};
pub use gate::{AnonymousAccess, AuthError, Authenticator, Credentials};
pub use password::{MAX_PASSWORD_BYTES, PasswordCheck, PasswordHash, PasswordVerifierCache};
pub use role::{Grant, Role};
pub use rules::{AccessRules, Token, User};
pub use token::BearerToken;
