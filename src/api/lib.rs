//! The JSON bodies and header names of the HTTP API, shared by the server and its clients. The schemas in the OpenAPI
//! document are derived from these types.
//!
//! An optional field is omitted when it is unset, unless it is marked `#[schema(required)]`; then it is `null`. Bytes appear
//! in a field `x` if they are valid UTF-8, and otherwise in a field `x_b64` as base64.
//!
//! Responses may have fields and error codes that this version does not know. Requests with unknown fields are rejected.

mod admin;
mod batch;
mod cluster;
mod duration;
mod explain;
pub mod header;
mod history;
mod layout;
mod lock;
mod problem;
mod query;
mod role;
mod shell;
mod status;
mod timestamp;
mod transaction;
mod upload;
mod value;

pub use admin::*;
pub use batch::*;
pub use cluster::*;
pub use duration::*;
pub use explain::*;
pub use history::*;
pub use layout::*;
pub use lock::*;
pub use problem::*;
pub use query::*;
pub use role::*;
pub use shell::*;
pub use status::*;
pub use timestamp::*;
pub use transaction::*;
pub use upload::*;
pub use value::*;
