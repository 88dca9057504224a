//! Error responses, and the mapping of service errors to them.

use super::response::{self, RETRY_AFTER_SECONDS, Response};
use axum::response::IntoResponse;
use dunlin_api::{Code, Limit, ProblemDetails, Role, Siblings};
use dunlin_core::large::UploadError;
use dunlin_core::replication::{Failure, TransactionError};
use dunlin_model::base::KeyPrefix;
use dunlin_model::base::limits::{
    MAX_EXAMINED_BYTES, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_DEPTH, MAX_TRANSACTION_KEYS,
    MAX_TRANSACTION_VALUE_BYTES, MAX_UPLOAD_PARTS,
};
use dunlin_model::filter::{PatchError, PatchFormat};
use dunlin_model::policy::PolicyError;
use dunlin_service::auth::{AccessDenied, AuthError};
use dunlin_service::kv::{HeaderError, ServiceError};
use dunlin_service::large::MAX_OPEN_UPLOADS;
use dunlin_service::policies::AccessError;
use dunlin_service::usage::QuotaError;
use hyper::StatusCode;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use serde_json::{Value, json};

/// The `WWW-Authenticate` header of a 401.
const CHALLENGE: &str = "Bearer realm=\"dunlin\", Basic realm=\"dunlin\", charset=\"UTF-8\"";

/// Ends the detail of a 503. Reads and writes share these failures, so it must suit both.
const SAFE_TO_RETRY: &str = "it is safe to retry the request";

const INTERNAL_ERROR: &str = "the request has met an internal error, which is a bug in Dunlin";

/// Maximum size of a detail, which can quote any part of the request.
const MAX_DETAIL_BYTES: usize = 4096;

/// Maximum size of the name of an invalid parameter.
const MAX_PARAMETER_BYTES: usize = 256;

/// An error that is sent to the client as `application/problem+json`. Boxed to keep `Result`s small.
#[derive(Debug, Clone, PartialEq)]
pub struct Problem {
    pub(crate) code: Code,
    pub(crate) details: Box<ProblemDetails>,
}

impl Problem {
    /// Creates a problem that is retryable only if its status implies that.
    pub fn new(code: Code, detail: impl Into<String>) -> Problem {
        Problem { code, details: Box::new(ProblemDetails::new(code, shortened(detail.into(), MAX_DETAIL_BYTES))) }
    }

    /// Returns a problem for a request that had no effect and may succeed if it is sent again.
    pub fn transient(code: Code, detail: impl Into<String>) -> Problem {
        Problem::new(code, detail).not_applied().retryable()
    }

    /// Returns a `parameter_invalid` problem about the parameter `name`.
    pub(crate) fn invalid(name: impl Into<String>, detail: impl Into<String>) -> Problem {
        Problem::new(Code::ParameterInvalid, detail).with(|details| details.parameter = Some(name.into()))
    }

    /// Returns a `parameter_invalid` problem. `reason` completes a sentence that starts with `name`.
    pub fn invalid_parameter(name: &str, reason: &str, allowed: &[&str]) -> Problem {
        let detail = format!("{name} {reason}; allowed: {}", allowed.join(", "));
        Problem::invalid(name, detail).allowed(allowed)
    }

    /// Refuses the `Idempotency-Key` of a request.
    pub(crate) fn not_idempotent(reason: &str) -> Problem {
        Problem::invalid("Idempotency-Key", format!("Idempotency-Key is not supported in this request; {reason}"))
    }

    pub(crate) fn unauthenticated(detail: impl Into<String>) -> Problem {
        Problem::new(Code::Unauthenticated, detail)
    }

    /// Sets optional fields.
    pub fn with(mut self, set: impl FnOnce(&mut ProblemDetails)) -> Problem {
        set(&mut self.details);
        self.details.parameter = self.details.parameter.take().map(|name| shortened(name, MAX_PARAMETER_BYTES));
        self
    }

    /// States that the request can safely be sent again.
    pub fn retryable(self) -> Problem {
        self.with(|details| details.retryable = Some(true))
    }

    /// States that the write may have been applied.
    pub fn in_doubt(self) -> Problem {
        self.with(|details| details.in_doubt = Some(true))
    }

    fn not_applied(self) -> Problem {
        self.with(|details| details.in_doubt = Some(false))
    }

    pub(crate) fn limit(self, limit: usize) -> Problem {
        self.with(|details| details.limit = Some(Limit::Number(limit)))
    }

    /// Lists the accepted values or formats.
    pub fn allowed(self, allowed: impl Into<Value>) -> Problem {
        self.with(|details| details.allowed = Some(allowed.into()))
    }

    /// Adds the conflicting values of a key.
    pub(crate) fn siblings(self, siblings: Siblings) -> Problem {
        let Siblings { key, key_b64, context, siblings, truncated } = siblings;
        let context = Some(context);
        let siblings = Some(siblings);
        Problem {
            code: self.code,
            details: Box::new(ProblemDetails { key, key_b64, context, siblings, truncated, ..*self.details }),
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.code.describe().1
    }

    fn quorum(self, required: usize, acks: usize) -> Problem {
        self.with(|details| {
            details.required = Some(required);
            details.acks = Some(acks);
        })
    }
}

/// Omits the middle of a long text, because its end often has the remedy.
fn shortened(text: String, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text;
    }
    let kept = max_bytes / 4;
    let start = (0..=kept).rev().find_map(|at| text.get(..at)).unwrap_or_default();
    let end = (text.len() - kept..text.len()).find_map(|at| text.get(at..)).unwrap_or_default();
    format!("{start}...{end}")
}

/// Changes the problem in the response for a server error. Any other response stays as it is.
pub(crate) fn amend(response: &mut Response, change: impl FnOnce(&mut ProblemDetails)) {
    if let Some(problem) = response.extensions_mut().get_mut::<Problem>() {
        change(&mut problem.details);
        let body = response::to_json(&problem.details);
        *response.body_mut() = body.into();
        // The router has set the length of the old body, at which hyper would truncate the new one.
        response.headers_mut().remove(CONTENT_LENGTH);
    }
}

/// The response for a server error keeps the problem as an extension.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response =
            response::with_body(self.status(), "application/problem+json", response::to_json(&self.details));
        match self.status() {
            StatusCode::UNAUTHORIZED => response::set(&mut response, WWW_AUTHENTICATE, CHALLENGE),
            StatusCode::UNSUPPORTED_MEDIA_TYPE if self.code == Code::MediaTypeUnsupported => {
                let accepted = PatchFormat::ALL.map(PatchFormat::media_type).join(", ");
                response::set(&mut response, HeaderName::from_static("accept-patch"), accepted);
            }
            StatusCode::UNSUPPORTED_MEDIA_TYPE => response::set(&mut response, ACCEPT_ENCODING, "identity"),
            StatusCode::LOCKED | StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                response::set(&mut response, RETRY_AFTER, RETRY_AFTER_SECONDS);
            }
            _ => {}
        }
        if self.status().is_server_error() {
            response.extensions_mut().insert(self);
        }
        response
    }
}

impl From<AuthError> for Problem {
    fn from(error: AuthError) -> Problem {
        match error {
            AuthError::InvalidCredentials => {
                Problem::unauthenticated("the credentials are invalid, expired or revoked")
            }
            AuthError::OtherAdminToken => Problem::unauthenticated(
                "the scoped token was created with an admin-token, which is valid only on one node until it restarts; \
                 create it with a password or a token from `dunlin token create`",
            ),
            AuthError::NotSynchronized => AccessDenied::NotSynchronized.into(),
            AuthError::Busy => {
                let detail = "too many password checks are in progress; retry, or use a bearer token";
                Problem::new(Code::TooManyRequests, detail)
            }
        }
    }
}

impl From<AccessDenied> for Problem {
    fn from(denied: AccessDenied) -> Problem {
        let detail = denied.to_string();
        match denied {
            AccessDenied::NotSynchronized
            | AccessDenied::SavedRules
            | AccessDenied::CutOff
            | AccessDenied::Restoring(_) => Problem::transient(Code::NotReady, detail),
            AccessDenied::Unauthenticated => Problem::unauthenticated(detail),
            AccessDenied::CannotDelegate | AccessDenied::CannotAppend | AccessDenied::CannotReadHistory => {
                Problem::new(Code::Forbidden, detail)
            }
            AccessDenied::Forbidden { role, .. } => {
                Problem::new(Code::Forbidden, detail).with(|details| details.role = Some(role.name().into()))
            }
        }
    }
}

impl From<ServiceError> for Problem {
    fn from(error: ServiceError) -> Problem {
        let detail = error.to_string();
        match error {
            ServiceError::AccessDenied(denied) => denied.into(),
            ServiceError::InvalidToken(_) => Problem::new(Code::TokenInvalid, detail),
            ServiceError::ConflictingConditions => {
                let allowed = ["If-Match", "If-None-Match"];
                Problem::invalid_parameter("If-None-Match", "cannot be combined with If-Match on a write", &allowed)
            }
            ServiceError::ContextRequired | ServiceError::DeleteWithoutContext => {
                let remedy = "send the Dunlin-Context of a read, If-Match, or If-None-Match: * for a new key";
                Problem::new(Code::PreconditionRequired, format!("{detail}; {remedy}")).not_applied()
            }
            ServiceError::QuorumOfStrongKey(name) => Problem::invalid(name, detail),
            ServiceError::WriteOfCounter | ServiceError::FieldOfCounter => Problem::new(Code::WrongType, detail).not_applied(),
            ServiceError::ReservedContentType => Problem::invalid("content-type", detail),
            ServiceError::TooManyUploads => Problem::transient(Code::TooManyRequests, detail).limit(MAX_OPEN_UPLOADS),
            ServiceError::CounterInTransaction => Problem::new(Code::NotStrong, detail).not_applied(),
            ServiceError::InvalidReset(_) => Problem::invalid("reset", detail),
            ServiceError::InvalidSibling => Problem::invalid("as_sibling", detail),
            ServiceError::IdempotencyUnsupported(reason) => Problem::not_idempotent(reason),
            ServiceError::ConditionInBranch => Problem::new(Code::RequestMalformed, detail),
            ServiceError::Quota(QuotaError::Exceeded { .. } | QuotaError::ExceededWithHistory { .. }) => Problem::new(Code::QuotaExceeded, detail),
            ServiceError::Quota(QuotaError::OutcomesExceeded(_)) => {
                Problem::new(Code::QuotaExceeded, detail).with(|details| details.parameter = Some("Idempotency-Key".into()))
            }
            ServiceError::Quota(QuotaError::Unmeasured(_)) => Problem::transient(Code::NotReady, detail),
            ServiceError::ValueTooLarge { limit } => Problem::new(Code::ValueTooLarge, detail).limit(limit),
            ServiceError::Upload(error) => error.into(),
            ServiceError::PreconditionFailed { .. } => Problem::new(Code::PreconditionFailed, detail).not_applied(),
            ServiceError::Failed { failure, coordinator: None, .. } => failure.into(),
            ServiceError::Failed { failure, coordinator: Some(name), .. } => Problem::from(failure).with(|details| {
                details.detail = format!(
                    "{name} coordinates this write and did not respond in time; the write may or may not have been applied"
                );
                details.coordinator = Some(name);
            }),
            ServiceError::IndexRequired { .. } => Problem::invalid("order_by", detail),
            ServiceError::ValuesSkipped(_) => Problem::new(Code::ValuesSkipped, detail),
            ServiceError::InvalidPattern(_) => Problem::new(Code::ParameterInvalid, detail),
            ServiceError::TooManyListings | ServiceError::FilterTimeout => Problem::new(Code::Overloaded, detail),
            ServiceError::ResponseFull { limit } => Problem::transient(Code::Overloaded, detail).limit(limit),
            ServiceError::NoMemoryForValues | ServiceError::EarlierTimeout => Problem::transient(Code::Overloaded, detail),
            ServiceError::ChangeBlocked(_) => Problem::transient(Code::NotReady, format!("{detail}; {SAFE_TO_RETRY}")),
            ServiceError::ShuttingDown => Problem::new(Code::NotReady, detail),
            ServiceError::UnexpectedOutcome { in_doubt } => Failure::Internal { in_doubt }.into(),
        }
    }
}

impl From<HeaderError> for Problem {
    fn from(error: HeaderError) -> Problem {
        let detail = error.to_string();
        let (HeaderError::Unknown(name)
        | HeaderError::Repeated(name)
        | HeaderError::Value(name)
        | HeaderError::TooLarge(name)) = error;
        Problem::invalid(name, detail)
    }
}

impl From<UploadError> for Problem {
    fn from(error: UploadError) -> Problem {
        let detail = error.to_string();
        match error {
            UploadError::NotFound => Problem::new(Code::NotFound, detail),
            UploadError::PartMissing(_) => Problem::new(Code::PartMissing, detail).not_applied(),
            UploadError::TooManyParts => Problem::new(Code::ValueTooLarge, detail).limit(MAX_UPLOAD_PARTS.into()),
            UploadError::InDoubt => Problem::new(Code::OutcomeUnknown, detail).in_doubt(),
            UploadError::Incomplete => Problem::new(Code::ValueIncomplete, detail),
            UploadError::Failed(failure) => failure.into(),
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        match failure {
            Failure::TooFewReplicas { required, reachable } => {
                let detail = format!(
                    "only {reachable} of {required} required replicas are reachable within the timeout; {SAFE_TO_RETRY}; \
                     plain reads and writes of eventual keys can do without a majority, with sloppy=true or, if too few \
                     nodes are up, with r=1 and w=1; reads can then miss acknowledged writes, and deleted keys can return"
                );
                Problem::transient(Code::TooFewReplicas, detail).with(|details| {
                    details.required = Some(required);
                    details.reachable = Some(reachable);
                })
            }
            Failure::OutcomeUnknown { required, acks, .. } => {
                let detail = format!(
                    "only {acks} of {required} required replicas acknowledged the write in time; it may or may not have \
                     been applied"
                );
                Problem::new(Code::OutcomeUnknown, detail).in_doubt().quorum(required, acks)
            }
            Failure::ReadTimeout { required, responses } => {
                let detail = format!("only {responses} of {required} required replicas responded to the read in time");
                Problem::transient(Code::OutcomeUnknown, detail).quorum(required, responses)
            }
            Failure::QuorumTooLarge { replicas } => {
                let detail = format!("r and w must be at most {replicas}, the number of replicas");
                let allowed = json!([format!("1..{replicas}"), "one", "quorum", "local_quorum", "all"]);
                Problem::new(Code::ParameterInvalid, detail).limit(replicas).allowed(allowed)
            }
            Failure::Overloaded => {
                Problem::transient(Code::Overloaded, format!("the node is overloaded; {SAFE_TO_RETRY}"))
            }
            Failure::NotReady => {
                Problem::transient(Code::NotReady, format!("the node is not ready to serve this key; {SAFE_TO_RETRY}"))
            }
            Failure::DiskFull => Problem::transient(
                Code::DiskFull,
                "free disk space is below the reserve, or the data has reached storage.max_memory_bytes in in-memory \
                 mode; puts are rejected, but deletes are still accepted",
            ),
            Failure::TooManySiblings { limit } => sibling_limit(limit, "siblings"),
            Failure::SiblingsTooLarge { limit } => sibling_limit(limit, "bytes of siblings"),
            Failure::Transaction(error) => error.into(),
            // Clients take only a 504 to mean that a write may have been applied.
            Failure::Internal { in_doubt: true } => {
                let detail = format!("{INTERNAL_ERROR}; the write may or may not have been applied");
                Problem::new(Code::OutcomeUnknown, detail).in_doubt()
            }
            Failure::Internal { in_doubt: false } => Problem::new(Code::InternalError, INTERNAL_ERROR).not_applied(),
        }
    }
}

impl From<TransactionError> for Problem {
    fn from(error: TransactionError) -> Problem {
        let detail = error.to_string();
        let exceeds = |code, limit: usize| Problem::new(code, format!("{detail}; the limit is {limit}")).limit(limit);
        let problem = match error {
            TransactionError::Locked(_) => return Problem::transient(Code::Locked, detail),
            TransactionError::Contended => {
                return Problem::transient(Code::Overloaded, format!("{detail}; {SAFE_TO_RETRY}"));
            }
            TransactionError::TooManyOpen => return Problem::transient(Code::TooManyRequests, detail),
            TransactionError::NotStrong(key) => {
                let prefix = dunlin_api::prefix_argument(suggested_prefix(&key).as_bytes());
                let remedy = format!("create one with `dunlin namespace set '{prefix}' --consistency strong`");
                Problem::new(Code::NotStrong, format!("{detail}; {remedy}"))
            }
            TransactionError::Unreachable => return Problem::transient(Code::TooFewReplicas, detail),
            TransactionError::NotIncrementable(_) => Problem::new(Code::NotIncrementable, detail),
            TransactionError::NoHistory(key) => {
                let prefix = dunlin_api::prefix_argument(suggested_prefix(&key).as_bytes());
                let command = format!("dunlin namespace set '{prefix}' --consistency strong --history 24h");
                Problem::new(
                    Code::NoHistory,
                    format!("{detail}; name a longer prefix, or turn one on with `{command}`"),
                )
            }
            TransactionError::HistoryGone => Problem::new(Code::HistoryGone, detail),
            TransactionError::IsLock(_) => Problem::new(Code::KeyIsLock, detail),
            TransactionError::Siblings(_) => Problem::new(Code::Siblings, detail),
            TransactionError::Patch(_, error) => Problem::from(*error).with(|details| details.detail = detail),
            TransactionError::IdempotencyKeyReused => {
                let detail = format!(
                    "{detail}. A scoped token can repeat the request of another only if both have the same subject"
                );
                Problem::new(Code::IdempotencyKeyReused, detail)
            }
            TransactionError::OutcomeTooLarge => Problem::not_idempotent(&detail),
            TransactionError::Conflict => Problem::new(Code::TransactionConflict, detail),
            TransactionError::NotFound => Problem::new(Code::TransactionNotFound, detail),
            TransactionError::Forbidden => {
                Problem::new(Code::Forbidden, detail).with(|details| details.role = Some(Role::Write.name().into()))
            }
            TransactionError::NotExclusive => Problem::invalid("prefix", detail),
            TransactionError::TooManyKeys => exceeds(Code::TransactionTooLarge, MAX_TRANSACTION_KEYS),
            TransactionError::TooManyBytes => exceeds(Code::TransactionTooLarge, MAX_TRANSACTION_BYTES),
            TransactionError::TooExpensive => exceeds(Code::TransactionTooLarge, MAX_EXAMINED_BYTES),
            TransactionError::Opaque(_) => Problem::new(Code::ValuesSkipped, detail),
            TransactionError::TooDeep => exceeds(Code::TransactionTooLarge, MAX_TRANSACTION_DEPTH),
            TransactionError::ValueTooLarge => exceeds(Code::ValueTooLarge, MAX_TRANSACTION_VALUE_BYTES),
        };
        problem.not_applied()
    }
}

/// Returns the prefix for a permanent setting if the key has an obvious one, and otherwise a placeholder.
fn suggested_prefix(key: &KeyPrefix) -> KeyPrefix {
    let first = key.as_bytes().split_inclusive(|byte| *byte == b'/').next();
    KeyPrefix::new(first.filter(|first| first.ends_with(b"/")).unwrap_or(b"PREFIX"))
}

impl From<PatchError> for Problem {
    fn from(error: PatchError) -> Problem {
        let detail = error.to_string();
        match error {
            PatchError::Invalid(_) => Problem::new(Code::RequestMalformed, detail),
            PatchError::Absent => Problem::new(Code::NotFound, detail),
            PatchError::Siblings => Problem::new(Code::Siblings, detail),
            PatchError::NotJson | PatchError::Encoded | PatchError::PathMissing(_) => {
                Problem::new(Code::PatchFailed, detail)
            }
            PatchError::NotIncrementable(_) => Problem::new(Code::NotIncrementable, detail),
            PatchError::TestFailed(_) => Problem::new(Code::TestFailed, detail),
            PatchError::TooLarge(limit) => Problem::new(Code::ValueTooLarge, detail).limit(limit),
            PatchError::TooExpensive => Problem::new(Code::ValueTooLarge, detail),
        }
    }
}

fn sibling_limit(limit: usize, unit: &str) -> Problem {
    let detail =
        format!("the key would exceed its limit of {limit} {unit}; read the key and write with the returned context");
    Problem::new(Code::Siblings, detail).not_applied().limit(limit)
}

impl From<AccessError> for Problem {
    fn from(error: AccessError) -> Problem {
        let code = match &error {
            AccessError::NotFound(_) | AccessError::Policy(PolicyError::Removed) => Code::NotFound,
            AccessError::Invalid(_) | AccessError::Policy(PolicyError::Name(_) | PolicyError::Value(_)) => {
                Code::ParameterInvalid
            }
            AccessError::Exists(_) | AccessError::LastAdmin(_) | AccessError::OtherRestore(_) => {
                Code::PreconditionFailed
            }
            AccessError::Policy(full @ (PolicyError::TooMany(_) | PolicyError::TooLarge(_) | PolicyError::Full(_))) => {
                let problem = Problem::new(Code::LimitExceeded, error.to_string());
                return problem.with(|details| details.limit = full.exceeded_limit().map(Limit::Number));
            }
            AccessError::Policy(PolicyError::DiskFull) => Code::DiskFull,
            AccessError::Denied(denied) => return denied.clone().into(),
            AccessError::Policy(
                PolicyError::NotDurable { acks, required } | PolicyError::Unconfirmed { acks, required },
            )
            | AccessError::StillServed { acks, required } => {
                return Problem::new(Code::OutcomeUnknown, error.to_string()).in_doubt().quorum(*required, *acks);
            }
            AccessError::ShuttingDown | AccessError::WritesInProgress | AccessError::Undecided => Code::NotReady,
        };
        Problem::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use utoipa::PartialSchema;

    /// Returns the status, body and `Retry-After` header of the response to a failure.
    fn respond(failure: Failure) -> (u16, Value, Option<String>) {
        let problem = Problem::from(failure);
        let body = json!(problem.details);
        let response = problem.into_response();
        let retry = response.headers().get(RETRY_AFTER).map(|value| value.to_str().unwrap().to_owned());
        (response.status().as_u16(), body, retry)
    }

    #[test]
    fn unapplied_request_is_503_with_retry_after() {
        for failure in [Failure::TooFewReplicas { required: 2, reachable: 1 }, Failure::Overloaded, Failure::NotReady] {
            let (status, body, retry) = respond(failure);
            assert_eq!((status, retry.as_deref()), (503, Some("1")));
            assert_eq!((&body["in_doubt"], &body["retryable"]), (&json!(false), &json!(true)));
        }
    }

    #[test]
    fn detail_of_a_503_also_suits_a_read() {
        let too_few = Failure::TooFewReplicas { required: 2, reachable: 1 };
        for failure in [too_few, Failure::Overloaded, Failure::NotReady, TransactionError::Contended.into()] {
            let detail = respond(failure).1["detail"].to_string();
            assert!(detail.contains("safe to retry") && !detail.contains("written"), "{detail}");
        }
    }

    #[test]
    fn write_with_unknown_outcome_is_504_and_in_doubt() {
        let (status, body, retry) = respond(Failure::OutcomeUnknown { required: 2, acks: 1, coordinator: None });
        assert_eq!((status, retry), (504, None));
        assert_eq!((&body["in_doubt"], body.get("coordinator")), (&json!(true), None));
        assert_eq!((&body["acks"], &body["required"]), (&json!(1), &json!(2)));
    }

    #[test]
    fn read_timeout_is_504_and_not_in_doubt() {
        let (status, body, _) = respond(Failure::ReadTimeout { required: 2, responses: 1 });
        assert_eq!((status, &body["code"]), (504, &json!("outcome_unknown")));
        assert_eq!((&body["in_doubt"], &body["retryable"]), (&json!(false), &json!(true)));
    }

    #[test]
    fn limit_failures_report_the_limit() {
        let (status, body, _) = respond(Failure::QuorumTooLarge { replicas: 3 });
        assert_eq!((status, &body["allowed"]), (400, &json!(["1..3", "one", "quorum", "local_quorum", "all"])));
        assert_eq!(respond(Failure::DiskFull).0, 507);
        let (status, body, _) = respond(Failure::TooManySiblings { limit: 64 });
        assert_eq!((status, &body["limit"]), (409, &json!(64)));
        let (status, body, _) = respond(Failure::SiblingsTooLarge { limit: 1_000 });
        assert_eq!((status, &body["limit"], &body["in_doubt"]), (409, &json!(1_000), &json!(false)));
    }

    #[test]
    fn every_code_has_its_serialized_name_and_an_error_status() {
        let schema = json!(Code::schema());
        let names = schema["enum"].as_array().unwrap();
        assert!(names.len() > 20);
        for name in names {
            let (described, status, _) = serde_json::from_value::<Code>(name.clone()).unwrap().describe();
            assert!(described == name && status.as_u16() >= 400, "{name}");
        }
    }
}
