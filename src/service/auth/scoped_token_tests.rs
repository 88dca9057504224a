//! Tests of the permissions and the end of scoped tokens.

use super::*;
use dunlin_api::Role;
use dunlin_model::base::{Key, NodeId, Tenant, WallTime};
use dunlin_model::causal::TokenSecret;
use dunlin_model::policy::{PeerRules, Policies, PolicyChange, PolicyEdit, Revocation};
use serde_json::{Value, json};

const NOW: WallTime = WallTime(10);
const EXPIRY: WallTime = WallTime(100);
const PASSWORD: &str = "user ada:password salt";
const CERTIFICATE: &str = "user ada:certificate f";
const TOKEN: &str = "token t";

/// The policies of a cluster. Every call uses a new authenticator, as another node or a restarted one would.
#[derive(Default)]
struct Cluster(Policies);

fn secret() -> TokenSecret {
    TokenSecret::new([1; 32])
}

impl Cluster {
    fn with_credentials() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.add_credentials();
        cluster
    }

    fn add_credentials(&mut self) {
        let grants = json!([{"role": "write", "prefix": "a/"}]);
        self.update("user/ada", &json!({"password": "$salt$hash", "grants": grants}));
        self.update("certificate/f", &json!({"user": "ada", "created_at": 1, "expires_at": 50, "revoked": false}));
        self.update("token/t", &json!({"hash": "", "grants": grants, "created_at": 1, "expires_at": 60}));
    }

    fn update(&mut self, name: &str, fields: &Value) {
        let edit = PolicyEdit::Upsert(fields.as_object().unwrap().clone());
        self.0 = self.0.edited(NOW, NodeId(1), &[(name.into(), edit)]).unwrap();
    }

    fn write(&mut self, changes: impl IntoIterator<Item = PolicyChange>) {
        for (name, value) in changes {
            self.0.write(NOW, NodeId(1), &name, value).unwrap();
        }
    }

    fn node(&self) -> Authenticator {
        Authenticator::new(&self.0, AnonymousAccess::Allowed, None)
    }

    fn create(&self, credential: &str, grant: &str) -> Result<String, AccessDenied> {
        let creator = self.node().resolve(&Credential::from_recorded(credential), NOW);
        let dunlin_api::Grant { role, prefix } = grant.parse().unwrap();
        let delegation =
            Delegation { role, prefixes: vec![prefix.as_bytes().to_vec().into()], expires_at: EXPIRY, key: None };
        self.node().sign_scoped_token(&secret(), &creator, delegation, Some(Visitor::default()), NOW)
    }

    fn tokens(&self) -> [String; 3] {
        [PASSWORD, CERTIFICATE, TOKEN].map(|credential| self.create(credential, "write:a/b/").unwrap())
    }

    fn holder(&self, token: &str, now: WallTime) -> Option<Caller> {
        self.node().authenticate_scoped_token([&secret()], token, now).ok()
    }

    fn accepts(&self, tokens: &[String; 3], now: WallTime) -> [bool; 3] {
        tokens.each_ref().map(|token| self.holder(token, now).is_some())
    }
}

#[test]
fn token_has_the_share_and_at_most_the_current_grants_of_its_creator() {
    let mut cluster = Cluster::with_credentials();
    assert!(matches!(cluster.create(PASSWORD, "read:a"), Err(AccessDenied::Forbidden { .. })));
    let [token, ..] = cluster.tokens();
    let holder = cluster.holder(&token, NOW).unwrap();
    assert_eq!([holder.tenant(), Tenant::named(holder.name())].map(Tenant::user), [Tenant::named("user ada"); 2]);
    assert_eq!(holder.scoped_token_expiry(), Some(EXPIRY));
    assert_eq!(cluster.node().resolve(&Credential::from_recorded(PASSWORD), NOW).scoped_token_expiry(), None);
    let tenant_of = |grant| cluster.holder(&cluster.create(PASSWORD, grant).unwrap(), NOW).unwrap().tenant();
    assert_eq!(tenant_of("read:a/b/"), holder.tenant());
    assert_ne!(tenant_of("write:a/c/"), holder.tenant());
    for credential in [holder.credential().to_string().as_str(), "user ada:certificate unlisted"] {
        assert_eq!(cluster.create(credential, "read:a/b/"), Err(AccessDenied::CannotDelegate));
    }
    for (role, prefix, expected) in [("admin", "", "write:a/b/"), ("read", "a/b/c", "read:a/b/c")] {
        cluster.update("user/ada", &json!({"grants": [{"role": role, "prefix": prefix}]}));
        let current = cluster.holder(&token, NOW).unwrap();
        assert_eq!(current.grants().unwrap(), [expected.parse().unwrap()]);
        assert_eq!(cluster.node().resolve(holder.credential(), NOW), current);
    }
}

#[test]
fn token_ends_with_the_credential_that_created_it() {
    let mut cluster = Cluster::with_credentials();
    let tokens = cluster.tokens();
    assert_eq!(cluster.accepts(&tokens, WallTime(50)), [true, false, true]);
    assert_eq!(cluster.accepts(&tokens, WallTime(60)), [true, false, false]);
    assert_eq!(cluster.accepts(&tokens, EXPIRY), [false; 3]);
    cluster.update("user/ada", &json!({"password": "$other$hash"}));
    assert_eq!(cluster.accepts(&tokens, NOW), [false, true, true]);
    cluster.update("certificate/f", &json!({"revoked": true}));
    assert_eq!(cluster.accepts(&tokens, NOW), [false, false, true]);
    cluster.write(["user/ada", "token/t"].map(|name| (name.into(), None)));
    cluster.add_credentials();
    assert_eq!(cluster.accepts(&tokens, NOW), [false; 3], "identical credentials revive no token");
}

#[test]
fn anonymous_token_is_valid_only_where_and_while_anonymous_clients_are() {
    let mut cluster = Cluster::default();
    let token = cluster.create("anonymous", "read:a/").unwrap();
    assert_eq!(cluster.holder(&token, NOW).unwrap().grants().unwrap(), ["read:a/".parse().unwrap()]);
    let nodes = [Authenticator::new(&cluster.0, AnonymousAccess::Denied, None), cluster.node()];
    nodes[1].mark_unsynchronized();
    let errors = nodes.map(|node| node.authenticate_scoped_token([&secret()], &token, NOW).unwrap_err());
    assert_eq!(errors, [AuthError::InvalidCredentials, AuthError::NotSynchronized]);
    cluster.add_credentials();
    assert_eq!(cluster.holder(&token, NOW), None);
    cluster.write([(AUTHENTICATION_DISABLED.into(), Some("true".into()))]);
    assert_eq!(cluster.holder(&token, NOW), None);
}

#[test]
fn rotation_and_each_revocation_of_a_node_end_all_tokens() {
    let mut cluster = Cluster::with_credentials();
    let tokens = cluster.tokens();
    let watcher = cluster.holder(&tokens[0], NOW).unwrap();
    cluster.write(PeerRules::default().rotate(NOW, [0; 32]));
    assert_eq!(cluster.accepts(&tokens, NOW), [false; 3]);
    assert!(cluster.node().confirm(&watcher, NOW).is_err());
    for salt in [1, 2] {
        let tokens = cluster.tokens();
        cluster.write(PeerRules::default().revoke(NodeId(2), Revocation::Removed));
        assert_eq!(PeerRules::of(&cluster.0).unsalted_revocations(&cluster.0), [NodeId(2)]);
        cluster.write([PeerRules::salt_revocation(NodeId(2), [salt; 32])]);
        assert_eq!(PeerRules::of(&cluster.0).unsalted_revocations(&cluster.0), []);
        assert_eq!(cluster.accepts(&tokens, NOW), [false; 3]);
    }
}

#[test]
fn token_from_an_admin_token_is_valid_only_in_the_same_process() {
    let start = || Authenticator::new(&Policies::default(), AnonymousAccess::Denied, Some(BearerToken::generate()));
    let node = start();
    let delegation = Delegation { role: Role::Read, prefixes: vec!["a".into()], expires_at: EXPIRY, key: None };
    let token =
        node.sign_scoped_token(&secret(), &node.resolve(&Credential::NodeAdmin, NOW), delegation, None, NOW).unwrap();
    let errors = [node, start()].map(|node| node.authenticate_scoped_token([&secret()], &token, NOW).err());
    assert_eq!(errors, [None, Some(AuthError::OtherAdminToken)]);
}

#[test]
fn denial_explains_a_prefix_that_looks_like_a_pattern_or_path() {
    let cluster = Cluster::default();
    for (grant, is_explained) in [("read:bank/*", true), ("read:/bank/", true), ("read:shop/", false)] {
        let holder = cluster.holder(&cluster.create("anonymous", grant).unwrap(), NOW).unwrap();
        let denial = holder.authorize(Role::Read, b"bank/1").unwrap_err().to_string();
        assert_eq!(denial.contains("prefixes are literal"), is_explained, "{grant}");
    }
}

fn delegation_of_key(key: &'static str) -> Delegation {
    Delegation { role: Role::Write, prefixes: Vec::new(), expires_at: EXPIRY, key: Some(key.into()) }
}

#[test]
fn token_for_a_key_covers_no_prefix_and_follows_the_grants_of_its_creator() {
    let mut cluster = Cluster::with_credentials();
    let creator = cluster.node().resolve(&Credential::from_recorded(PASSWORD), NOW);
    let create = |key| cluster.node().sign_scoped_token(&secret(), &creator, delegation_of_key(key), None, NOW);
    assert!(matches!(create("a"), Err(AccessDenied::Forbidden { .. })));
    let holder = cluster.holder(&create("a/1").unwrap(), NOW).unwrap();
    let recorded = Credential::from_recorded(&holder.credential().to_string());
    for (role, prefix, can_read, can_write) in
        [("admin", "", true, true), ("read", "a/1", true, false), ("write", "a/10", false, false)]
    {
        cluster.update("user/ada", &json!({"grants": [{"role": role, "prefix": prefix}]}));
        let current = cluster.node().resolve(&recorded, NOW);
        let allows = |role: Role, key: &str| current.authorize_key(role, &Key::new(key).unwrap()).is_ok();
        assert_eq!([allows(Role::Read, "a/1"), allows(Role::Write, "a/1")], [can_read, can_write]);
        assert!(!allows(Role::Read, "a/10") && current.authorize(Role::Read, b"a/1").is_err());
        assert_eq!(current.has_role(Role::Read), can_read);
        assert_eq!(cluster.node().confirm(&holder, NOW).is_ok(), can_write);
    }
}

#[test]
fn upload_outlives_the_expiry_of_its_token_but_not_its_creator() {
    let mut cluster = Cluster::with_credentials();
    let [token, ..] = cluster.tokens();
    let owner = cluster.node().upload_owner(&cluster.holder(&token, NOW).unwrap());
    let key = Key::new("a/b/c").unwrap();
    assert!(!cluster.node().is_revoked(&owner, &key, EXPIRY));
    cluster.update("user/ada", &json!({"password": "$other$hash"}));
    assert!(cluster.node().is_revoked(&owner, &key, EXPIRY));
}

#[test]
fn token_of_cluster_version_5_keeps_its_rules_and_is_told_from_a_later_one() {
    let cluster = Cluster::default();
    let holder = |visitor| {
        let delegation = Delegation { role: Role::Read, prefixes: vec!["a".into()], expires_at: EXPIRY, key: None };
        let token = cluster.node().sign_scoped_token(&secret(), &Caller::Unrestricted, delegation, visitor, NOW);
        cluster.holder(&token.unwrap(), NOW).unwrap()
    };
    let [old, renewed, later] = [None, None, Some(Visitor::default())].map(holder);
    assert_eq!(renewed.idempotency_owner(), (old.name().to_owned(), None));
    assert!(matches!(later.idempotency_owner(), (owner, Some(_)) if owner == old.name()));
    assert_eq!([old, later].map(|caller| caller.authorize_history().is_ok()), [true, false]);
}
