//! The key-value routes, with their error codes and response headers.

use super::parameters::{
    ACQUIRE_LOCK, BATCH, COMMIT, DELETE, GET, LIST, LOCK, PATCH, POST, PUT, QUERY, TRANSACTION_STEP, TRANSACTIONS, TXN,
};
use super::{batch, list, locks, transactions, txn, value};
use crate::protocol::accept::NDJSON;
use crate::routing::{BODY_ERRORS, KEY_ERRORS, ResponseHeader, Route};
use dunlin_api::Code;
use utoipa_axum::routes;

const CONDITION_ERRORS: &[Code] = &[Code::TokenInvalid, Code::PreconditionFailed];
pub(crate) const QUORUM_ERRORS: &[Code] = &[Code::TooFewReplicas, Code::OutcomeUnknown];
pub(crate) const WRITE_ERRORS: &[Code] =
    &[Code::PreconditionRequired, Code::DiskFull, Code::QuotaExceeded, Code::Locked, Code::WrongType, Code::KeyIsLock];
const TRANSACTION_ERRORS: &[Code] =
    &[Code::TransactionConflict, Code::NotStrong, Code::TransactionNotFound, Code::TransactionTooLarge];
const READ_ERRORS: &[Code] = &[
    Code::NotFound,
    Code::NotAcceptable,
    Code::Siblings,
    Code::RangeNotSatisfiable,
    Code::ValueIncomplete,
    Code::KeyIsLock,
];
const PATCH_ERRORS: &[Code] = &[Code::MediaTypeUnsupported, Code::NotFound, Code::PatchFailed, Code::TestFailed];
const STEP_ERRORS: &[Code] =
    &[Code::TooFewReplicas, Code::TransactionConflict, Code::TransactionNotFound, Code::OutcomeUnknown];

/// The errors of every request that writes one key.
const KEY_WRITE_ERRORS: &[&[Code]] =
    &[CONDITION_ERRORS, QUORUM_ERRORS, WRITE_ERRORS, TRANSACTION_ERRORS, &[Code::IdempotencyKeyReused]];

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::unrouted::<value::GetValue>(GET)
            .errors(&[KEY_ERRORS, CONDITION_ERRORS, QUORUM_ERRORS, TRANSACTION_ERRORS, READ_ERRORS])
            .headers(&[
                CONTEXT,
                ETAG,
                CONSISTENCY,
                REVISION,
                TYPE,
                RESPONSES,
                HINTED_RESPONSES,
                MODIFIED,
                EXPIRES_AT,
                SIBLINGS,
                METADATA,
                CACHE_CONTROL,
                CONTENT_DISPOSITION,
                CONTENT_ENCODING,
                CONTENT_LANGUAGE,
                CONTENT_RANGE,
                CONTENT_DIGEST,
                REPR_DIGEST,
                EXPLAIN,
            ]),
        Route::unrouted::<value::PutValue>(PUT)
            .errors(KEY_WRITE_ERRORS)
            .errors(&[KEY_ERRORS, BODY_ERRORS, &[Code::Siblings]])
            .headers(WRITE_HEADERS),
        Route::unrouted::<value::PatchValue>(PATCH)
            .errors(KEY_WRITE_ERRORS)
            .errors(&[KEY_ERRORS, BODY_ERRORS, PATCH_ERRORS, &[Code::Siblings]])
            .headers(WRITE_HEADERS)
            .headers(&[METADATA, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LANGUAGE, ACCEPT_PATCH]),
        Route::unrouted::<value::DeleteValue>(DELETE)
            .errors(KEY_WRITE_ERRORS)
            .errors(&[KEY_ERRORS])
            .headers(DELETE_HEADERS),
        Route::new(LIST, routes!(list::list_keys))
            .errors(&[QUORUM_ERRORS, &[Code::NotAcceptable, Code::TransactionNotFound]])
            .also_returns(NDJSON)
            .headers(&[NEXT, EXPLAIN]),
        Route::new(QUERY, routes!(list::query_keys))
            .errors(&[
                BODY_ERRORS,
                QUORUM_ERRORS,
                &[Code::NotAcceptable, Code::TransactionNotFound, Code::ValuesSkipped],
            ])
            .also_returns(NDJSON)
            .headers(&[NEXT, EXPLAIN]),
        Route::new(POST, routes!(value::post_value))
            .errors(KEY_WRITE_ERRORS)
            .errors(&[BODY_ERRORS, &[Code::KeyTooLong]])
            .headers(WRITE_HEADERS)
            .headers(&[LOCATION]),
        Route::new(BATCH, routes!(batch::run_batch))
            .errors(&[BODY_ERRORS, &[Code::TransactionNotFound, Code::IdempotencyKeyReused]])
            .headers(&[EXPLAIN]),
    ]
}

pub(crate) fn lock_routes() -> Vec<Route> {
    let common = [KEY_ERRORS, BODY_ERRORS, QUORUM_ERRORS, &[Code::NotStrong]].concat();
    vec![
        Route::new(ACQUIRE_LOCK, routes!(locks::acquire_lock))
            .errors(&[&common, &[Code::LockHeld, Code::WrongType, Code::DiskFull, Code::QuotaExceeded]])
            .headers(&[EXPLAIN]),
        Route::new(LOCK, routes!(locks::renew_lock))
            .errors(&[&common, &[Code::LockLost, Code::Locked, Code::DiskFull]])
            .headers(&[EXPLAIN]),
        Route::new(LOCK, routes!(locks::release_lock)).errors(&[&common, &[Code::Locked]]).headers(&[EXPLAIN]),
    ]
}

pub(crate) fn transaction_routes() -> Vec<Route> {
    let refusals = &[Code::NotStrong, Code::Locked, Code::DiskFull, Code::QuotaExceeded];
    vec![
        Route::new(TXN, routes!(txn::run_txn))
            .errors(&[
                KEY_ERRORS,
                BODY_ERRORS,
                QUORUM_ERRORS,
                refusals,
                PATCH_ERRORS,
                &[Code::TransactionTooLarge, Code::NotIncrementable, Code::WrongType, Code::IdempotencyKeyReused],
                &[Code::ValuesSkipped, Code::KeyIsLock],
            ])
            .headers(&[EXPLAIN]),
        Route::new(TRANSACTIONS, routes!(transactions::begin_transaction))
            .errors(&[KEY_ERRORS, BODY_ERRORS, QUORUM_ERRORS, refusals, &[Code::TransactionTooLarge]])
            .headers(&[TRANSACTION_LOCATION]),
        Route::new(TRANSACTIONS, routes!(transactions::list_transactions)).errors(&[QUORUM_ERRORS]),
        Route::new(TRANSACTION_STEP, routes!(transactions::begin_nested))
            .errors(&[STEP_ERRORS, &[Code::TransactionTooLarge]])
            .headers(&[EXPLAIN]),
        Route::new(TRANSACTION_STEP, routes!(transactions::roll_back)).errors(&[STEP_ERRORS]).headers(&[EXPLAIN]),
        Route::new(TRANSACTION_STEP, routes!(transactions::validate))
            .errors(&[STEP_ERRORS, QUORUM_ERRORS])
            .headers(&[EXPLAIN]),
        Route::new(COMMIT, routes!(transactions::commit))
            .errors(&[STEP_ERRORS, QUORUM_ERRORS, refusals, &[Code::KeyIsLock]])
            .headers(&[EXPLAIN]),
        Route::new(TRANSACTIONS, routes!(transactions::abort_transaction)).errors(&[STEP_ERRORS]),
    ]
}

/// The headers of a response to a put.
pub(crate) const WRITE_HEADERS: &[ResponseHeader] =
    &[CONTEXT, ETAG, CONSISTENCY, REVISION, COPIES, HINTED_COPIES, WRITTEN_AT, EXPIRES_AT, CONDITION, EXPLAIN];

const DELETE_HEADERS: &[ResponseHeader] =
    &[CONTEXT, ETAG, CONSISTENCY, REVISION, COPIES, HINTED_COPIES, WRITTEN_AT, CONDITION, EXPLAIN];

/// The statuses of a read that reached its quorum.
const READ: &[u16] = &[200, 206, 304, 404, 406, 409, 412];

/// The statuses of a successful write.
const WRITTEN: &[u16] = &[200, 201, 204];

const CONTEXT: ResponseHeader = header(
    "Dunlin-Context",
    &[200, 201, 204, 206, 304, 404, 409],
    "Context token. Send it with the next write to replace exactly the values that it covers.",
);
const ETAG: ResponseHeader = header(
    "ETag",
    &[200, 201, 204, 206, 304, 404, 409, 412],
    "The context token in quotes, for `If-Match` and `If-None-Match`. With 412 it covers no values.",
);
const CONSISTENCY: ResponseHeader = header("Dunlin-Consistency", &[], "`strong` if the key is in a strong namespace");
const TYPE: ResponseHeader = header("Dunlin-Type", &[], "`counter` if the key is in a counter namespace");
const REVISION: ResponseHeader = header(
    "Dunlin-Revision",
    &[200, 201, 204, 206, 304, 406, 412],
    "Revision of a strong key. It grows with each write of the key, also across a delete. Absent for uncommitted writes.",
);
const TRANSACTION_LOCATION: ResponseHeader = header("Location", &[201], "Path of the transaction");
const RESPONSES: ResponseHeader = header("Dunlin-Acks", READ, "Number of replicas that responded, as `count/N`");
const HINTED_RESPONSES: ResponseHeader =
    header("Dunlin-Hinted", READ, "Number of fallback nodes that responded, if any");
const MODIFIED: ResponseHeader = header("Last-Modified", &[200, 206, 409], "Write time of the newest value");
const COPIES: ResponseHeader = header("Dunlin-Acks", WRITTEN, "Number of durable copies, as `count/N`");
const HINTED_COPIES: ResponseHeader =
    header("Dunlin-Hinted", WRITTEN, "Number of copies that are stored as hints on fallback nodes, if any");
const WRITTEN_AT: ResponseHeader = header("Last-Modified", WRITTEN, "Time of the write");
const EXPIRES_AT: ResponseHeader =
    header("Dunlin-Expires-At", &[200, 201, 204, 206, 304], "Expiry time of the value, if it has one");
const SIBLINGS: ResponseHeader = header(
    "Dunlin-Siblings",
    &[200, 206],
    "Number of concurrent values, if the newest was chosen or the response is multipart",
);
const METADATA: ResponseHeader =
    header("Dunlin-Meta-*", &[200, 206], "Metadata stored with the value. `*` is any name.");
const CACHE_CONTROL: ResponseHeader =
    header("Cache-Control", &[200, 206, 304], "As stored with the value, or else `no-cache`");
const CONTENT_DISPOSITION: ResponseHeader = header("Content-Disposition", &[200, 206], "As stored with the value");
const CONTENT_ENCODING: ResponseHeader = header("Content-Encoding", &[200, 206], "As stored with the value");
const CONTENT_LANGUAGE: ResponseHeader = header("Content-Language", &[200, 206], "As stored with the value");
const CONTENT_DIGEST: ResponseHeader = header("Content-Digest", &[200, 206], "If requested: the digest of the body");
const REPR_DIGEST: ResponseHeader = header("Repr-Digest", &[200, 206], "If requested: the digest of the whole value");
const CONTENT_RANGE: ResponseHeader =
    header("Content-Range", &[206, 416], "The bytes in the response, and the size of the value");
const CONDITION: ResponseHeader = header(
    "Dunlin-Condition",
    &[200, 201, 204, 400, 404, 409, 412, 413, 422, 423, 429, 503, 504, 507],
    "How the condition was checked. Racing conditional writes have one winner. With `best-effort`, which eventual keys have, a racing plain write can overwrite it.",
);
const EXPLAIN: ResponseHeader = header(
    "Dunlin-Explain",
    &[200, 201, 204, 206, 304, 400, 404, 406, 409, 412, 416, 422, 423, 500, 503, 504, 507],
    "With `explain=1`: the calls to replicas with their timings and results, as JSON",
);
const LOCATION: ResponseHeader = header(
    "Location",
    &[201, 504],
    "Path of the new key. After a 504, read it to find out whether the write was applied.",
);
const ACCEPT_PATCH: ResponseHeader = header("Accept-Patch", &[415], "The media types of patches");
const NEXT: ResponseHeader =
    header("Dunlin-Next", &[200], "For NDJSON with `limit`: the cursor for the next page. Absent on the last page.");

const fn header(name: &'static str, statuses: &'static [u16], description: &'static str) -> ResponseHeader {
    ResponseHeader { name, statuses, description }
}
