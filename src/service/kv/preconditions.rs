//! Causal contexts and conditions: their verification, and the namespace policies that apply to them.

use super::error::ServiceError;
use crate::auth::TokenSecrets;
use dunlin_core::replication::Condition;
use dunlin_model::base::Key;
use dunlin_model::causal::{Dot, DotSet, Token, TokenError, TokenSecret};
use dunlin_model::policy::{BlindWrites, Conflicts, Namespace};

/// The suffixes that Jetty, Apache and Caddy append to the ETag of a response that they compress.
const ENCODING_SUFFIXES: [&str; 5] = ["--gzip", "-gzip", "-br", "-zstd", "-deflate"];

/// The tokens that a client sent with a request, not yet verified.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Preconditions {
    /// A context token. A write supersedes exactly the versions that it covers.
    pub context: Option<String>,
    /// The request proceeds only if the state of the key matches one of these tags.
    pub if_match: Option<EntityTags>,
    /// The request proceeds only if the state of the key matches none of these tags.
    pub if_none_match: Option<EntityTags>,
}

/// The states of a key that a condition refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntityTags<T = String> {
    /// Any state in which the key has a value.
    Any,
    /// The states identified by these context tokens.
    Listed(Vec<T>),
}

/// Preconditions whose tokens have been verified for one key.
#[derive(Debug, Default)]
pub(super) struct VerifiedPreconditions {
    context: Option<Token>,
    if_match: Option<EntityTags<Token>>,
    pub(super) if_none_match: Option<EntityTags<Token>>,
}

/// The preconditions of a write in the form that the core takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WriteConditions {
    /// The versions to supersede. `None` supersedes all versions that the coordinator reads.
    pub(super) seen: Option<DotSet>,
    pub(super) condition: Condition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Put,
    Delete,
    /// A write that builds on the current value, or whose key was generated. It is never blind.
    Other,
}

impl Preconditions {
    /// Like [`Self::verify`], but loads the secrets only if the request has preconditions.
    #[inline]
    pub(super) fn verify_with(
        &self,
        secrets: &TokenSecrets,
        key: &Key,
    ) -> Result<Option<Box<VerifiedPreconditions>>, TokenError> {
        if let Preconditions { context: None, if_match: None, if_none_match: None } = self {
            return Ok(None);
        }
        Ok(Some(Box::new(self.verify(&secrets.accepted(), key)?)))
    }

    /// Verifies the context, even if it has no effect on the request. An entity tag that is not a token of this key
    /// matches no state (RFC 9110, section 13.1).
    fn verify(&self, secrets: &[TokenSecret], key: &Key) -> Result<VerifiedPreconditions, TokenError> {
        let verify_tags = |tags: &EntityTags| match tags {
            EntityTags::Any => EntityTags::Any,
            EntityTags::Listed(tags) => {
                EntityTags::Listed(tags.iter().filter_map(|tag| verify_tag(secrets, key, tag)).collect())
            }
        };
        let context = self.context.as_ref().map(|text| Token::verify(secrets, key, text)).transpose()?;
        Ok(VerifiedPreconditions {
            context,
            if_match: self.if_match.as_ref().map(verify_tags),
            if_none_match: self.if_none_match.as_ref().map(verify_tags),
        })
    }
}

/// Verifies an entity tag that may have one of the [`ENCODING_SUFFIXES`], or a dot and the name of a representation. A
/// token can end with the characters of a suffix, so the unchanged tag is tried first.
fn verify_tag(secrets: &[TokenSecret], key: &Key, tag: &str) -> Option<Token> {
    let tag = tag.split_once('.').map_or(tag, |(token, _)| token);
    let stripped = ENCODING_SUFFIXES.iter().filter_map(|suffix| tag.strip_suffix(suffix));
    std::iter::once(tag).chain(stripped).find_map(|token| Token::verify(secrets, key, token).ok())
}

impl EntityTags<Token> {
    /// Returns whether the context of one of the tags covers the version `dot`. `Any` covers no version.
    pub(super) fn covers(&self, dot: Dot) -> bool {
        match self {
            EntityTags::Any => false,
            EntityTags::Listed(tokens) => tokens.iter().any(|token| token.context.contains(dot)),
        }
    }

    /// Returns whether all tags are from responses that showed no value.
    fn is_of_absence(&self) -> bool {
        matches!(self, EntityTags::Listed(tokens) if !tokens.is_empty() && tokens.iter().all(|token| token.live_hash == 0))
    }

    /// Returns whether a tag matches the state with this hash of live dots. `None` stands for a key without a value.
    pub(super) fn matches(&self, live_hash: Option<u64>) -> bool {
        live_hash.is_some_and(|live_hash| match self {
            EntityTags::Any => true,
            EntityTags::Listed(tokens) => tokens.iter().any(|token| token.live_hash == live_hash),
        })
    }
}

impl VerifiedPreconditions {
    /// Returns whether `if_match` allows this state. The tag of a 404 stands for the absence of a value.
    pub(super) fn allows(&self, live_hash: Option<u64>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| match tags {
            EntityTags::Any => live_hash.is_some(),
            EntityTags::Listed(_) => tags.matches(live_hash.or(Some(0))),
        })
    }

    /// Converts the preconditions for a write. Without an explicit context, the `if_match` tags serve as the context.
    pub(super) fn for_write(self) -> Result<WriteConditions, ServiceError> {
        let hashes = |tokens: &[Token]| tokens.iter().map(|token| token.live_hash).collect();
        let context = self.context.map(|token| token.context);
        let (seen, condition) = match (self.if_match, self.if_none_match) {
            (None, None) => (context, Condition::Always),
            (Some(EntityTags::Any), None) => (context, Condition::Exists),
            (Some(tags), None) if tags.is_of_absence() => (context, Condition::Absent),
            (Some(EntityTags::Listed(tokens)), None) => {
                let state_of = |token: &Token| if token.live_hash == 0 { Condition::NO_VALUE } else { token.live_hash };
                (context.or_else(|| Some(union(&tokens))), Condition::LiveHashIn(tokens.iter().map(state_of).collect()))
            }
            (None, Some(EntityTags::Any)) => (context, Condition::Absent),
            (None, Some(EntityTags::Listed(tokens))) => (context, Condition::LiveHashNotIn(hashes(&tokens))),
            (Some(_), Some(_)) => return Err(ServiceError::ConflictingConditions),
        };
        Ok(WriteConditions { seen, condition })
    }

    /// Converts the preconditions for a write of a strong key. A context requires the state that it was issued for, in
    /// addition to any explicit condition.
    pub(super) fn for_strong_write(self) -> Result<WriteConditions, ServiceError> {
        // The hash of a key without a value is 0.
        let expected = self.context.as_ref().map(|token| Some(token.live_hash).filter(|hash| *hash != 0));
        let is_satisfiable = expected.is_none_or(|state| {
            self.allows(state) && !self.if_none_match.as_ref().is_some_and(|tags| tags.matches(state))
        });
        let explicit = self.for_write()?.condition;
        let condition = match expected {
            _ if !is_satisfiable => Condition::LiveHashIn(Vec::new()),
            None => explicit,
            Some(None) => Condition::Absent,
            Some(Some(hash)) => Condition::LiveHashIn(vec![hash]),
        };
        Ok(WriteConditions { seen: None, condition })
    }
}

impl WriteConditions {
    pub(super) fn is_blind(&self) -> bool {
        self.seen.is_none() && self.condition == Condition::Always
    }

    /// Applies the `blind_writes` and `conflicts` policies of the namespace.
    pub(super) fn in_namespace(self, namespace: &Namespace, kind: WriteKind) -> Result<WriteConditions, ServiceError> {
        match (self.is_blind(), namespace.blind_writes.unwrap_or_default(), kind) {
            (true, BlindWrites::Reject, WriteKind::Put | WriteKind::Delete) => Err(ServiceError::ContextRequired),
            (true, BlindWrites::Sibling, WriteKind::Delete) => Err(ServiceError::DeleteWithoutContext),
            (true, BlindWrites::Sibling, WriteKind::Put) => Ok(WriteConditions { seen: Some(DotSet::EMPTY), ..self }),
            // Last write wins: the write supersedes all current versions, regardless of its context.
            _ if namespace.conflicts == Some(Conflicts::Newest) => Ok(WriteConditions { seen: None, ..self }),
            _ => Ok(self),
        }
    }
}

fn union(tokens: &[Token]) -> DotSet {
    let mut seen = DotSet::default();
    for token in tokens {
        seen.union(&token.context);
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::Actor;

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    fn secrets() -> [TokenSecret; 2] {
        [TokenSecret::new([1; 32]), TokenSecret::new([2; 32])]
    }

    fn token(counter: u64) -> Token {
        let dots = DotSet::from(Dot { actor: Actor(1), counter });
        Token::of(dots.clone(), &dots)
    }

    fn signed(counter: u64) -> String {
        token(counter).sign(&secrets()[1], &key(), &DotSet::EMPTY)
    }

    fn tags(counters: &[u64]) -> Option<EntityTags> {
        Some(EntityTags::Listed(counters.iter().map(|counter| signed(*counter)).collect()))
    }

    fn write(
        context: Option<String>,
        if_match: Option<EntityTags>,
        if_none_match: Option<EntityTags>,
    ) -> Result<WriteConditions, ServiceError> {
        Preconditions { context, if_match, if_none_match }.verify(&secrets(), &key())?.for_write()
    }

    fn conditions(seen: Option<DotSet>, condition: Condition) -> WriteConditions {
        WriteConditions { seen, condition }
    }

    #[test]
    fn context_determines_what_is_superseded() {
        assert_eq!(write(None, None, None), Ok(conditions(None, Condition::Always)));
        assert_eq!(write(Some(signed(1)), None, None), Ok(conditions(Some(token(1).context), Condition::Always)));
    }

    #[test]
    fn if_match_tag_is_both_condition_and_default_context() {
        let condition = Condition::LiveHashIn(vec![token(1).live_hash]);
        assert_eq!(write(None, tags(&[1]), None), Ok(conditions(Some(token(1).context), condition.clone())));
        assert_eq!(write(Some(signed(2)), tags(&[1]), None), Ok(conditions(Some(token(2).context), condition)));
        let either = Condition::LiveHashIn(vec![token(1).live_hash, token(2).live_hash]);
        assert_eq!(write(None, tags(&[1, 2]), None).unwrap().condition, either);
    }

    #[test]
    fn wildcard_conditions_test_for_existence() {
        let any = || Some(EntityTags::Any);
        assert_eq!(write(None, any(), None).unwrap().condition, Condition::Exists);
        assert_eq!(write(None, None, any()).unwrap().condition, Condition::Absent);
        assert_eq!(write(None, any(), any()), Err(ServiceError::ConflictingConditions));
    }

    #[test]
    fn if_none_match_tag_is_not_a_context() {
        let changed = Condition::LiveHashNotIn(vec![token(1).live_hash]);
        assert_eq!(write(None, None, tags(&[1])), Ok(conditions(None, changed)));
        let read = Preconditions { if_none_match: tags(&[1]), ..Preconditions::default() };
        assert!(read.verify(&secrets(), &key()).unwrap().if_none_match.unwrap().matches(Some(token(1).live_hash)));
    }

    #[test]
    fn invalid_context_is_rejected_and_invalid_tag_matches_nothing() {
        let foreign = token(1).sign(&TokenSecret::new([3; 32]), &key(), &DotSet::EMPTY);
        for bad in [foreign.as_str(), "x", "", "\u{e9}"] {
            assert!(matches!(write(Some(bad.into()), None, None), Err(ServiceError::InvalidToken(_))));
            let tag = EntityTags::Listed(vec![bad.into()]);
            assert_eq!(write(None, Some(tag), None).unwrap().condition, Condition::LiveHashIn(Vec::new()));
        }
    }

    #[test]
    fn blind_write_follows_the_namespace_policy() {
        let seen = |blind_writes, given: WriteConditions, kind| {
            let namespace = Namespace { blind_writes: Some(blind_writes), ..Namespace::default() };
            given.in_namespace(&namespace, kind).map(|conditions| conditions.seen)
        };
        let blind = || conditions(None, Condition::Always);
        let (put, delete) = (WriteKind::Put, WriteKind::Delete);
        assert_eq!(seen(BlindWrites::Overwrite, blind(), put), Ok(None));
        assert_eq!(seen(BlindWrites::Sibling, blind(), put), Ok(Some(DotSet::EMPTY)));
        assert_eq!(seen(BlindWrites::Sibling, blind(), delete), Err(ServiceError::DeleteWithoutContext));
        assert_eq!(seen(BlindWrites::Reject, blind(), put), Err(ServiceError::ContextRequired));
        assert_eq!(seen(BlindWrites::Reject, blind(), delete), Err(ServiceError::ContextRequired));
        for given in [conditions(Some(DotSet::EMPTY), Condition::Always), conditions(None, Condition::Absent)] {
            let expected = Ok(given.seen.clone());
            assert_eq!(seen(BlindWrites::Reject, given, put), expected);
        }
    }

    #[test]
    fn write_in_newest_namespace_supersedes_all_versions() {
        let newest = Namespace { conflicts: Some(Conflicts::Newest), ..Namespace::default() };
        let given = conditions(Some(DotSet::EMPTY), Condition::Always);
        assert_eq!(given.in_namespace(&newest, WriteKind::Put).unwrap().seen, None);
    }
}
