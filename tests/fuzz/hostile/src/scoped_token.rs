//! Fuzz target for scoped tokens.

use super::Target;
use dunlin_api::{Grant, Role};
use dunlin_model::base::{KeyPrefix, WallTime};
use dunlin_model::causal::TokenSecret;
use dunlin_model::policy::Policies;
use dunlin_service::auth::{AnonymousAccess, Authenticator, Caller, Credential, Delegation};

/// Checks that only the exact text of a signed token is accepted, and that a token for any prefix has just that grant.
pub const SCOPED_TOKEN: Target = Target { name: "scoped_token", check, seeds };

/// A token of cluster version 3, which pins the format.
const SIGNED: &str =
    "dunlin_scoped_lQepYW5vbnltb3VzwM_Wc44Of5PgwJOkcmVhZJHEAmEvAhsPCDXW7-gNxCM7A4JxQ9WAqJZVwc0V20JUT8LYdkhk";

fn check(bytes: &[u8]) {
    let [secret, foreign] = [1, 2].map(|byte| TokenSecret::new([byte; 32]));
    let node = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
    let now = WallTime(1);
    let holder = |token: &str| node.authenticate_scoped_token([&secret], token, now).ok();
    let text = String::from_utf8_lossy(bytes);
    assert_eq!(holder(&text).is_some(), text == SIGNED, "{text}");
    // The records of uploads and transactions have claims without a MAC.
    assert!(
        !node.resolve(&Credential::from_recorded(&format!("anonymous:scoped 0 {text}")), now).has_role(Role::Admin)
    );

    let grant = Grant { role: Role::Read, prefix: KeyPrefix::new(bytes) };
    let delegation =
        || Delegation { role: Role::Read, prefixes: vec![bytes.to_vec().into()], expires_at: WallTime(2), key: None };
    let sign = |secret| node.sign_scoped_token(secret, &Caller::Unrestricted, delegation(), None, now).unwrap();
    let token = sign(&secret);
    let at = bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() % token.len();
    let other = if token.as_bytes()[at] == b'A' { "B" } else { "A" };
    for forged in [sign(&foreign), token[..at].to_owned(), [&token[..at], other, &token[at + 1..]].concat()] {
        assert_eq!(holder(&forged), None, "{forged}");
    }
    assert_eq!(holder(&token).unwrap().grants().unwrap(), [grant]);
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let claims = SIGNED.trim_start_matches(dunlin_service::auth::SCOPED_TOKEN_PREFIX);
    vec![("signed".into(), SIGNED.into()), ("claims".into(), claims.into())]
}
