//! The access rule and the accepted parameters of each key-value endpoint.

use crate::protocol::endpoint::Example::FromResponse;
use crate::protocol::endpoint::{Endpoint, KEY, Kind, Location, Parameter, header, per_key, query};
use dunlin_api::Role;
use dunlin_core::replication::MAX_PAGE_KEYS;

pub(super) const GET: Endpoint = per_key(
    "get",
    Role::Read,
    &[
        KEY,
        R,
        W,
        SLOPPY,
        TIMEOUT,
        EXPLAIN,
        SIBLING,
        RESOLVE,
        WAIT,
        Parameter { description: "A context token. It is verified, and does not change the result.", ..CONTEXT },
        IF_MATCH,
        IF_NONE_MATCH,
        RANGE,
        IF_RANGE,
        IF_UNMODIFIED_SINCE,
        WANT_CONTENT_DIGEST,
        WANT_REPR_DIGEST,
        TRANSACTION,
    ],
);
pub(super) const HEAD: Endpoint = Endpoint { operation: "head", ..GET };
/// A GET with `wait`. It has its own label, so that waiting does not count as the latency of reads.
pub(super) const LONG_POLL: Endpoint = Endpoint { operation: "watch", ..GET };
pub(super) const PUT: Endpoint = per_key(
    "put",
    Role::Write,
    &[
        KEY,
        R,
        W,
        SLOPPY,
        TIMEOUT,
        EXPLAIN,
        TTL,
        RESET,
        AS_SIBLING,
        LOCK_ID,
        CONTENT_DIGEST,
        CONTEXT,
        IF_MATCH,
        IF_NONE_MATCH,
        TTL_HEADER,
        METADATA,
        EXPORTED_METADATA,
        CACHE_CONTROL,
        CONTENT_DISPOSITION,
        CONTENT_ENCODING,
        CONTENT_LANGUAGE,
        TRANSACTION,
        IDEMPOTENCY_KEY,
    ],
);
pub(super) const PATCH: Endpoint = per_key(
    "patch",
    Role::Write,
    &[KEY, R, W, SLOPPY, TIMEOUT, EXPLAIN, TTL, IF_MATCH, IF_NONE_MATCH, TTL_HEADER, TRANSACTION, IDEMPOTENCY_KEY],
);
pub(super) const DELETE: Endpoint = per_key(
    "delete",
    Role::Write,
    &[KEY, R, W, SLOPPY, TIMEOUT, EXPLAIN, CONTEXT, IF_MATCH, IF_NONE_MATCH, TRANSACTION, IDEMPOTENCY_KEY],
);
pub(super) const POST: Endpoint = per_key(
    "post",
    Role::Write,
    &[
        query("prefix", Kind::Text, "notes/", "The key is this prefix of up to 988 bytes, followed by a UUIDv7"),
        R,
        W,
        SLOPPY,
        TIMEOUT,
        EXPLAIN,
        TTL,
        IF_NONE_MATCH,
        TTL_HEADER,
        METADATA,
        CACHE_CONTROL,
        CONTENT_DISPOSITION,
        CONTENT_ENCODING,
        CONTENT_LANGUAGE,
        CONTENT_DIGEST,
        TRANSACTION,
        IDEMPOTENCY_KEY,
    ],
);
pub(super) const LIST: Endpoint = per_key(
    "list",
    Role::Read,
    &[
        PREFIX,
        START,
        END,
        REVERSE,
        DELIMITER,
        COUNT,
        LIMIT,
        CURSOR,
        VALUES,
        VALUE,
        R,
        SLOPPY,
        TIMEOUT,
        EXPLAIN,
        TRANSACTION,
    ],
);
pub(super) const QUERY: Endpoint = per_key("query", Role::Read, &[R, SLOPPY, TIMEOUT, EXPLAIN, TRANSACTION]);
pub(super) const BATCH: Endpoint =
    per_key("batch", Role::Read, &[R, W, SLOPPY, TIMEOUT, EXPLAIN, TRANSACTION, IDEMPOTENCY_KEY]);
pub(super) const TXN: Endpoint = per_key("txn", Role::Read, &[R, W, SLOPPY, TIMEOUT, EXPLAIN, IDEMPOTENCY_KEY]);
pub(super) const TRANSACTION_STEP: Endpoint = per_key("transaction", Role::Read, &[TIMEOUT, EXPLAIN]);
pub(super) const COMMIT: Endpoint = per_key("transaction", Role::Read, &[TIMEOUT, EXPLAIN, IDEMPOTENCY_KEY]);
pub(super) const TRANSACTIONS: Endpoint = per_key("transaction", Role::Read, &[TIMEOUT]);
/// It has the label of long polls, so that waiting does not count as latency.
pub(super) const ACQUIRE_LOCK: Endpoint = per_key("watch", Role::Write, &[TIMEOUT, EXPLAIN]);
pub(super) const LOCK: Endpoint = per_key("lock", Role::Write, &[TIMEOUT, EXPLAIN]);
pub(crate) const UPLOADS: Endpoint = per_key("upload", Role::Write, &[TIMEOUT]);
pub(crate) const BEGIN_UPLOAD: Endpoint = per_key("upload", Role::Write, &[TIMEOUT, EXPORTED_METADATA]);
pub(crate) const COMPLETE_UPLOAD: Endpoint = per_key(
    "upload",
    Role::Write,
    &[R, W, SLOPPY, TIMEOUT, EXPLAIN, TTL, AS_SIBLING, CONTEXT, IF_MATCH, IF_NONE_MATCH],
);

const R: Parameter = query(
    "r",
    Kind::Quorum,
    "one",
    "Read quorum, or `r` for short. A write without a context first reads from as many replicas, and from at least a majority \
     unless this is 1 or `local_quorum`.",
);
const W: Parameter = query("w", Kind::Quorum, "all", "Write quorum: the number of durable copies to wait for");
const SLOPPY: Parameter = query(
    "sloppy",
    Kind::Boolean,
    "true",
    "Whether fallback nodes may replace unreachable replicas in the quorum. Reads can then miss acknowledged writes.",
);
const TIMEOUT: Parameter =
    query("timeout", Kind::Duration, "2s", "Timeout from 1ms to 60s. A bare number is in milliseconds.");
const EXPLAIN: Parameter =
    query("explain", Kind::OneOf(&["0", "1"]), "1", "Report the calls to replicas in the `Dunlin-Explain` header");
const TTL: Parameter = query(
    "ttl",
    Kind::Ttl,
    "10m",
    "Time to live from 1ms to 100 years. A bare number is in seconds. `none` overrides the default of the namespace. \
     `keep` keeps the expiry of the value that the write supersedes.",
);
const RESET: Parameter = query(
    "reset",
    Kind::Boolean,
    "false",
    "Delete a counter and give it the decimal value in the body, in one step. Concurrent increments are added to it.",
);
const AS_SIBLING: Parameter = query(
    "as_sibling",
    Kind::Boolean,
    "false",
    "Add the value to those of a strong key, as the oldest. For restores and imports, and only for admins.",
);
const LOCK_ID: Parameter =
    query("ID", Kind::Text, "4f1c", "Ignored. OpenTofu and Terraform add it while they hold a lock.");
const SIBLING: Parameter = Parameter {
    name: "sibling",
    location: Location::Query,
    kind: Kind::Text,
    example: FromResponse { operation_id: "get_value", status: 409, expression: "$response.body#/siblings/0/id" },
    description: "Return only the sibling with this id. Cannot be combined with `resolve`.",
};
const RESOLVE: Parameter =
    query("resolve", Kind::OneOf(&["newest"]), "newest", "Return only the sibling with the latest timestamp");
const WAIT: Parameter = query(
    "wait",
    Kind::Duration,
    "1ms",
    "With `If-None-Match`: respond as soon as the key differs, or with 304 after this time. From 1ms to 10m. A bare number is in seconds.",
);
const PREFIX: Parameter =
    query("prefix", Kind::Text, "greet", "List only keys with this prefix: up to 1024 bytes, form-encoded");
const START: Parameter =
    query("start", Kind::Text, "greeting", "Inclusive lower bound of the keys, in both directions");
const END: Parameter = query("end", Kind::Text, "h", "Exclusive upper bound of the keys, in both directions");
const REVERSE: Parameter = query("reverse", Kind::Boolean, "true", "List in descending order");
const DELIMITER: Parameter =
    query("delimiter", Kind::Text, "/", "Return the keys that have this after the prefix as folders in `prefixes`");
const COUNT: Parameter = query(
    "count",
    Kind::Boolean,
    "false",
    "Return `count` instead of `items`. Without `limit`, the page ends only at the timeout.",
);
const CURSOR: Parameter = Parameter {
    name: "cursor",
    location: Location::Query,
    kind: Kind::Text,
    example: FromResponse { operation_id: "list_keys", status: 200, expression: "$response.body#/next" },
    description: "The `next` field of the previous page. `prefix`, `reverse` and `delimiter` must be the same. `start` and `end` \
     must be the same or absent.",
};
const LIMIT: Parameter = query("limit", Kind::Integer(1, MAX_PAGE_KEYS), "10", "Maximum number of items and folders.");
const VALUE: Parameter = query("value", Kind::Text, "hello", "List only keys with exactly this value, form-encoded");
const VALUES: Parameter = query("values", Kind::Boolean, "true", "Include values and context tokens");

const CONTEXT: Parameter = Parameter {
    name: "Dunlin-Context",
    location: Location::Header,
    kind: Kind::Text,
    example: FromResponse { operation_id: "get_value", status: 200, expression: "$response.header.Dunlin-Context" },
    description: "Context token from an earlier response. The write replaces exactly the values that the token covers.",
};
const TRANSACTION: Parameter = Parameter {
    name: "Dunlin-Transaction",
    location: Location::Header,
    kind: Kind::Text,
    example: FromResponse { operation_id: "begin_transaction", status: 201, expression: "$response.body#/id" },
    description: "Makes the request part of an interactive transaction. The keys must be strong. A listing must be within the exclusive prefix.",
};
const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    Kind::Text,
    "8e03978e-40d5-43e8-bc93-6894a57f9324",
    "A unique value of 1 to 255 visible ASCII characters. For ten minutes, a repeat of the request through any node \
     writes nothing and returns the first outcome.",
);
const IF_MATCH: Parameter = header(
    "If-Match",
    Kind::Text,
    "*",
    "Proceed only if the current ETag matches. `*` requires that the key has a value.",
);
const IF_NONE_MATCH: Parameter = header(
    "If-None-Match",
    Kind::Text,
    "*",
    "Proceed only if the current ETag does not match. `*` requires that the key has no value.",
);
const RANGE: Parameter = header(
    "Range",
    Kind::Text,
    "bytes=0-2",
    "Return only these bytes of the value. A header with several ranges or another unit is ignored.",
);
const IF_RANGE: Parameter = Parameter {
    name: "If-Range",
    location: Location::Header,
    kind: Kind::Text,
    example: FromResponse { operation_id: "get_value", status: 200, expression: "$response.header.ETag" },
    description: "An ETag. If the key has changed since, or if this is a date, the whole value is returned.",
};
const IF_UNMODIFIED_SINCE: Parameter = header(
    "If-Unmodified-Since",
    Kind::Text,
    "Fri, 01 Jan 2100 00:00:00 GMT",
    "Proceed only if the value was last written no later than this second. `If-Match` takes precedence.",
);
const CONTENT_DIGEST: Parameter = header(
    "Content-Digest",
    Kind::Text,
    "sha-256=:LPJNul+wow4m6DsqxbninhsWHlwfp0JecwQzYpOLmCQ=:",
    "Write only if the body has this digest (RFC 9530). Every route with a body verifies it, as well as `Repr-Digest`, \
     `Digest` and `Content-MD5`.",
);
const WANT_CONTENT_DIGEST: Parameter =
    header("Want-Content-Digest", Kind::Text, "sha-256=1", "Return `Content-Digest` for a value of up to 1 MiB");
const WANT_REPR_DIGEST: Parameter =
    header("Want-Repr-Digest", Kind::Text, "sha-256=1", "Return `Repr-Digest` for a value of up to 1 MiB");
const TTL_HEADER: Parameter =
    header("Dunlin-TTL", Kind::Ttl, "10m", "Alternative to the `ttl` parameter. Cannot be combined with it.");
const METADATA: Parameter = header(
    "Dunlin-Meta-*",
    Kind::Text,
    "red",
    "Metadata to store with the value. `*` is any name. Up to 64 names and values may total 4096 bytes.",
);
const EXPORTED_METADATA: Parameter = header(
    "Dunlin-Exported-Metadata",
    Kind::Text,
    "{}",
    "For imports and restores: further metadata as a JSON object, to which the limit of 64 fields does not apply",
);
const CACHE_CONTROL: Parameter = header("Cache-Control", Kind::Text, "no-cache", STORED);
const CONTENT_DISPOSITION: Parameter = header("Content-Disposition", Kind::Text, "attachment", STORED);
const CONTENT_ENCODING: Parameter = header("Content-Encoding", Kind::Text, "identity", STORED);
const CONTENT_LANGUAGE: Parameter = header("Content-Language", Kind::Text, "en", STORED);
const STORED: &str = "Stored and returned with the value. The stored headers may total 2048 bytes.";
