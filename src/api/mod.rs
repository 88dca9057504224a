//! The JSON bodies of the API. The schemas in the OpenAPI document are derived from these types.
//!
//! An optional field is omitted when it is unset, unless it is marked `#[schema(required)]`; then it is `null`. Bytes appear
//! in a field `x` if they are valid UTF-8, and otherwise in a field `x_b64` as base64.

pub(super) mod admin;
pub(super) mod batch;
pub(super) mod problem;
pub(super) mod query;
pub(super) mod status;
pub(super) mod timestamp;
pub(super) mod transaction;
pub(super) mod upload;
pub(super) mod value;
