//! Authentication and authorization: roles, users, passwords, bearer tokens and scoped tokens (docs/guide/security.md).
//!
//! ```text
//!  replicated Policies --publish--> AccessRules (immutable snapshot) <--lock-free load per request-- Authenticator
//! ```
//!
//! A policy that cannot be parsed grants nothing. Secrets are stored only as hashes and are never logged. This module does not
//! depend on HTTP or on how policies are replicated.

mod authenticator;
mod caller;
mod compression;
mod credential;
mod lease;
mod password;
mod restores;
mod rules;
mod scoped_token;
#[cfg(test)]
mod scoped_token_tests;
mod setup;
mod stored_credentials;
mod token;
mod token_secrets;

pub use authenticator::{ACCESS_CHECK_INTERVAL, AnonymousAccess, AuthError, Authenticator, Credentials};
pub use caller::{AccessDenied, Caller};
pub use compression::NamespaceCompression;
pub use credential::Credential;
pub use dunlin_host::data_dir::ADMIN_TOKEN_FILE;
pub use lease::Lease;
pub(super) use lease::Renewals;
pub use password::{LoginOrigin, MAX_PASSWORD_BYTES, PasswordHash};
pub use restores::{OtherRestore, Restores};
pub(super) use rules::{
    AUTHENTICATION_DISABLED, policies_of_certificate, policy_of_removed_user, policy_of_token, policy_of_user,
};
pub use rules::{AccessRules, Certificate, Token, User};
pub use scoped_token::{Claims, Delegation, SCOPED_TOKEN_PREFIX, Visitor};
pub use setup::{create_authenticator, write_admin_token};
pub use stored_credentials::StoredCredentials;
pub use token::BearerToken;
pub use token_secrets::TokenSecrets;
