//! Requests to the key-value service.

use super::Ttl;
use super::attributes::ValueAttributes;
use super::error::ServiceError;
use super::preconditions::Preconditions;
use crate::auth::Caller;
use bytes::Bytes;
use dunlin_api::{Consistency, LOCK_TYPE};
use dunlin_core::listing::ListDetail;
use dunlin_core::replication::{Comparison, Explain, NewContent, Options, Overlap, Quorum, Sloppiness, TransactionId};
use dunlin_model::base::{Direction, Key};
use dunlin_model::filter::{Filter, Patch, Pointer};
use dunlin_model::policy::{Conflicts, Namespace};
use dunlin_store::{FieldOrder, KeyQuery};
use std::sync::Arc;

/// Per-request overrides. An unset field takes the value of the key's namespace, or else the node's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestOptions {
    /// Read quorum.
    pub r: Option<Quorum>,
    /// Write quorum.
    pub w: Option<Quorum>,
    /// Whether fallback nodes count toward the quorum.
    pub sloppiness: Option<Sloppiness>,
    /// Timeout in milliseconds.
    pub timeout_ms: Option<u64>,
    /// Whether the reply includes a trace of the calls to replicas.
    pub explain: Option<Explain>,
    /// The interactive transaction that the request is part of.
    pub transaction: Option<TransactionId>,
    /// What the request uses its key for.
    pub purpose: Purpose,
}

/// What a request uses its key for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Purpose {
    /// The request can neither read nor create a lock.
    #[default]
    Data,
    /// The request is a step of acquiring, renewing or releasing a lock.
    Lock,
    /// The request restores an older sibling of a strong key.
    Sibling,
}

impl Purpose {
    /// Fails if storing `content` in a key with `consistency` would forge a lock, which backups would then omit.
    pub(super) fn check_content(self, consistency: Consistency, content: &NewContent) -> Result<(), ServiceError> {
        let is_forged =
            self != Purpose::Lock && consistency == Consistency::Strong && content.content_type == LOCK_TYPE;
        if is_forged { Err(ServiceError::ReservedContentType) } else { Ok(()) }
    }
}

/// Which siblings a read returns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Selection {
    /// All siblings, or only the newest if the namespace has `conflicts = "newest"`.
    #[default]
    All,
    /// The sibling with this id.
    Sibling(String),
    /// The sibling with the latest hybrid timestamp.
    Newest,
}

/// A read of one key.
#[derive(Debug, Clone)]
pub struct GetRequest {
    /// The key to read.
    pub key: Key,
    /// Quorum and timeout overrides.
    pub options: RequestOptions,
    /// Conditions on the state of the key. A context is verified but otherwise ignored.
    pub preconditions: Preconditions,
    /// The siblings to return.
    pub selection: Selection,
}

/// The part that all writes of one key have in common.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The key to write.
    pub key: Key,
    /// Quorum and timeout overrides.
    pub options: RequestOptions,
    /// The causal context and the conditions of the write.
    pub preconditions: Preconditions,
    /// The origin of the key.
    pub origin: KeyOrigin,
}

/// Whether the client or the node has chosen the key of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOrigin {
    /// The client.
    Client,
    /// This node. The key has no value yet, so every setting of `blind_writes` allows the write.
    Generated,
}

/// One entry of the list that [`super::KeyValueService::execute`] takes.
#[derive(Debug, Clone)]
pub enum Operation {
    /// Reads a key. A key without a value is a success with no siblings. Requires the `read` role.
    Get(GetRequest),
    /// Changes a key. Requires the `write` role, which includes `read`.
    Write(WriteRequest, Write),
    /// Uses several strong keys atomically. Requires the `read` or `write` role for each key of both branches.
    Transaction(Box<TransactionRequest>),
}

/// A change of one key.
#[derive(Debug, Clone)]
pub enum Write {
    /// Stores a value of up to [`dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES`] with its attributes.
    Put(ValueAttributes, Bytes),
    /// Changes a JSON value, and returns the new one. Without a TTL, the value keeps its expiry.
    Patch(Patch, Option<Ttl>),
    /// Deletes the key. That succeeds if it has no value.
    Delete,
    /// Adds to a decimal value or a counter. The TTL, or else that of the namespace, applies if the key is created.
    Increment(i64, Option<Ttl>),
    /// Like `Increment`, for an integer within a JSON value.
    IncrementField(Pointer, i64, Option<Ttl>),
    /// Changes only the expiry, to a TTL in milliseconds or to none.
    Touch(Option<u64>),
    /// Deletes a counter and gives it this decimal value, in one step. Repeating that does not add to the sum.
    Reset(ValueAttributes, Bytes),
}

/// Comparisons, and the gets and writes to execute atomically with them. Those must have no preconditions.
#[derive(Debug, Clone, Default)]
pub struct TransactionRequest {
    /// The conditions that select the branch.
    pub comparisons: Vec<(Key, Comparison)>,
    /// Executed in order if all comparisons are true.
    pub then: Vec<Operation>,
    /// Executed in order if any comparison is false.
    pub otherwise: Vec<Operation>,
    /// These apply instead of the options of the operations.
    pub options: RequestOptions,
    /// Whether quotas apply.
    pub charging: Charging,
}

/// Whether the writes of a transaction are charged to quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Charging {
    /// A full namespace refuses the writes that grow it.
    #[default]
    Charged,
    /// The writes keep a lock or its queue alive, which a full namespace must not end.
    Exempt,
}

/// A listing of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListRequest {
    /// Only keys with this prefix are listed.
    pub prefix: Bytes,
    /// Inclusive lower bound of the keys.
    pub start: Bytes,
    /// Exclusive upper bound of the keys, or empty if there is none.
    pub end: Bytes,
    /// The direction of the listing.
    pub direction: Direction,
    /// Unless it is empty, the keys that have it after the prefix are listed as folders.
    pub delimiter: Bytes,
    /// The indexed field that orders the keys. They are in byte order without it.
    pub order_by: Option<Pointer>,
    /// The [`next`](super::ListPage::next) of the previous page, or empty for the first page.
    pub resume: Bytes,
    /// Overrides of the defaults of the node and of the prefix's namespace.
    pub options: RequestOptions,
    /// Whether values are returned.
    pub detail: ListDetail,
    /// Only keys with a matching value are listed.
    pub filter: Option<Arc<Filter>>,
}

impl RequestOptions {
    /// Raises the timeout of a scoped token to the default. A write with a short timeout aborts the snapshots of backups and
    /// listings, which a visitor must not be able to do.
    pub(super) fn for_caller(mut self, caller: &Caller, defaults: Options) -> RequestOptions {
        if let Some(timeout_ms) = &mut self.timeout_ms
            && caller.is_scoped()
        {
            *timeout_ms = defaults.timeout_ms.max(*timeout_ms);
        }
        self
    }

    /// Returns the options of a write. A write to a local quorum also reads its context from one, unless the request
    /// or the namespace chooses `r`. Otherwise it would still wait for another zone.
    pub(super) fn for_write(self, mut defaults: Options, namespace: &Namespace) -> Options {
        if (defaults.r, self.w.or(namespace.w).unwrap_or(defaults.w)) == (Quorum::Majority, Quorum::LocalMajority) {
            defaults.r = Quorum::LocalMajority;
        }
        self.or(defaults.with_namespace(namespace))
    }

    /// Returns the options of a GET whose namespace has `defaults`.
    pub(crate) fn for_read(self, defaults: Options) -> Options {
        let options = self.or(defaults);
        let are_writes_on_majority =
            defaults.sloppiness == Sloppiness::Strict && matches!(defaults.w, Quorum::Majority | Quorum::All);
        let is_partial = matches!(options.r, Quorum::Count(1) | Quorum::LocalMajority) && defaults.w != Quorum::All;
        let overlap = if is_partial && self.sloppiness.is_none() {
            Overlap::Waived
        } else if options.sloppiness == Sloppiness::Sloppy || (self.r.is_none() && are_writes_on_majority) {
            Overlap::Majority
        } else {
            Overlap::Unknown
        };
        Options { overlap, ..options }
    }

    /// Returns the options of a listing that sees what a GET sees in its own namespace and in each of the `others`,
    /// given their defaults. Unless it chooses `r`, a client with `sloppy=false` needs all keys, and gets a majority.
    pub(crate) fn for_listing(self, own: Options, others: impl Iterator<Item = Options>, replicas: usize) -> Options {
        let majority = Options { r: Quorum::Majority, ..own };
        let floor = (self.sloppiness == Some(Sloppiness::Strict)).then_some(majority);
        let others = others.chain(floor).map(|defaults| self.for_read(defaults));
        others.fold(self.for_read(own), |one, other| stricter(one, other, replicas))
    }

    /// Fails if an option is set that does not apply to strong keys.
    pub(super) fn check_strong(&self) -> Result<(), ServiceError> {
        let given = [("r", self.r.is_some()), ("w", self.w.is_some()), ("sloppy", self.sloppiness.is_some())];
        match given.into_iter().find(|(_, is_given)| *is_given) {
            Some((name, _)) => Err(ServiceError::QuorumOfStrongKey(name)),
            None => Ok(()),
        }
    }

    /// Returns `defaults` with these overrides applied.
    pub fn or(self, defaults: Options) -> Options {
        Options {
            r: self.r.unwrap_or(defaults.r),
            w: self.w.unwrap_or(defaults.w),
            sloppiness: self.sloppiness.unwrap_or(defaults.sloppiness),
            timeout_ms: self.timeout_ms.unwrap_or(defaults.timeout_ms),
            explain: self.explain.unwrap_or(defaults.explain),
            ..defaults
        }
    }
}

impl ListRequest {
    /// Returns the query for the keys that remain.
    pub(super) fn to_query(&self) -> KeyQuery {
        let ListRequest { prefix, start, end, direction, delimiter, order_by, resume, filter, .. } = self.clone();
        let order = order_by.map(|field| FieldOrder { field, resume: Bytes::new() });
        let mut query =
            KeyQuery { prefix, from: start, end, direction, delimiter, order, filter, ..KeyQuery::default() };
        query.resume_at(resume);
        query
    }
}

/// Returns read options that see every write that `one` or `other` sees.
fn stricter(one: Options, other: Options, replicas: usize) -> Options {
    // A local quorum can be as small as one replica.
    let rank = |quorum| if quorum == Quorum::LocalMajority { (Some(1), 1) } else { (Quorum::of(quorum, replicas), 0) };
    let r = std::cmp::max_by_key(other.r, one.r, |r| rank(*r));
    let is_local = |options: Options| options.r == Quorum::LocalMajority || options.overlap == Overlap::LocalMajority;
    let overlap = if r != Quorum::LocalMajority && (is_local(one) || is_local(other)) {
        Overlap::LocalMajority
    } else if one.overlap == other.overlap {
        one.overlap
    } else {
        Overlap::Unknown
    };
    let sloppiness = if one.sloppiness == other.sloppiness { one.sloppiness } else { Sloppiness::Strict };
    Options { r, overlap, sloppiness, ..one }
}

impl Selection {
    /// Applies the conflict policy of the namespace to a read that did not select a sibling.
    pub(super) fn in_namespace(self, namespace: &Namespace) -> Selection {
        match (self, namespace.conflicts) {
            (Selection::All, Some(Conflicts::Newest)) => Selection::Newest,
            (selection, _) => selection,
        }
    }
}

impl GetRequest {
    /// Returns an unconditional read of all siblings.
    pub fn new(key: Key, options: RequestOptions) -> GetRequest {
        GetRequest { key, options, preconditions: Preconditions::default(), selection: Selection::All }
    }
}

impl WriteRequest {
    /// Returns the request for a key that the client has chosen.
    pub fn new(key: Key, options: RequestOptions, preconditions: Preconditions) -> WriteRequest {
        WriteRequest { key, options, preconditions, origin: KeyOrigin::Client }
    }
}

impl Operation {
    /// Returns the key, unless this is a transaction.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Operation::Get(GetRequest { key, .. }) | Operation::Write(WriteRequest { key, .. }, _) => Some(key),
            Operation::Transaction(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_to_a_local_quorum_reads_from_one_unless_r_is_given() {
        let r =
            |r, w, namespace| RequestOptions { r, w, ..Default::default() }.for_write(Options::default(), namespace).r;
        let (local, majority) = (Some(Quorum::LocalMajority), Some(Quorum::Majority));
        let [none, local_w, global_r] =
            &[(None, None), (None, local), (majority, None)].map(|(r, w)| Namespace { r, w, ..Namespace::default() });
        assert_eq!([r(None, local, none), r(None, None, local_w)], [Quorum::LocalMajority; 2]);
        assert_eq!([r(None, None, none), r(majority, local, none), r(None, local, global_r)], [Quorum::Majority; 3]);
    }

    #[test]
    fn newest_namespace_changes_only_the_default_selection() {
        let newest = Namespace { conflicts: Some(Conflicts::Newest), ..Namespace::default() };
        assert_eq!(Selection::All.in_namespace(&newest), Selection::Newest);
        assert_eq!(Selection::Sibling("x".into()).in_namespace(&newest), Selection::Sibling("x".into()));
        assert_eq!(Selection::All.in_namespace(&Namespace::default()), Selection::All);
    }

    #[test]
    fn request_options_override_only_the_fields_that_are_set() {
        let defaults = Options { r: Quorum::All, w: Quorum::All, ..Options::default() };
        let overrides = RequestOptions { r: Some(Quorum::Count(1)), ..RequestOptions::default() };
        assert_eq!(overrides.or(defaults), Options { r: Quorum::Count(1), ..defaults });
    }

    #[test]
    fn only_a_quorum_that_the_client_did_not_choose_may_shrink() {
        let overlap = |request: RequestOptions, defaults| request.for_read(defaults).overlap;
        let (plain, defaults) = (RequestOptions::default(), Options::default());
        assert_eq!(overlap(plain, defaults), Overlap::Majority);
        assert_eq!(overlap(RequestOptions { r: Some(Quorum::Majority), ..plain }, defaults), Overlap::Unknown);
        assert_eq!(overlap(plain, Options { w: Quorum::Count(1), ..defaults }), Overlap::Unknown);

        let sloppy = Options { sloppiness: Sloppiness::Sloppy, ..defaults };
        assert_eq!(overlap(plain, sloppy), Overlap::Majority);
        assert_eq!(overlap(RequestOptions { sloppiness: Some(Sloppiness::Strict), ..plain }, sloppy), Overlap::Unknown);
    }

    #[test]
    fn listing_has_the_strictest_quorum_of_its_namespaces() {
        use Quorum::{All, Count, LocalMajority, Majority};
        let of = |request: RequestOptions, own, nested: &[Quorum]| {
            let defaults = |r| Options { r, w: Count(1), ..Options::default() };
            let options = request.for_listing(defaults(own), nested.iter().copied().map(defaults), 3);
            (options.r, options.overlap)
        };
        let plain = RequestOptions::default();
        assert_eq!(of(plain, Majority, &[Count(1), All]), (All, Overlap::Unknown));
        assert_eq!(of(plain, LocalMajority, &[Count(1)]), (LocalMajority, Overlap::Waived));
        assert_eq!(of(plain, Majority, &[LocalMajority, Count(1)]), (Majority, Overlap::LocalMajority));
        assert_eq!(of(RequestOptions { r: Some(Count(1)), ..plain }, All, &[All]), (Count(1), Overlap::Waived));
        let complete = RequestOptions { sloppiness: Some(Sloppiness::Strict), ..plain };
        assert_eq!(of(complete, Count(1), &[]), (Majority, Overlap::Unknown));
    }
}
