//! Reads the key, the value and the user from the query or the JSON body of a request.

use crate::connections;
use crate::limits::MAX_BATCH_BYTES;
use crate::protocol::body::Received;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::path::parse_key;
use crate::protocol::problem::Problem;
use crate::routing::ApiRequest;
use bytes::Bytes;
use dunlin_api::{Code, Role};
use dunlin_model::base::Key;
use dunlin_service::auth::{Caller, Credentials};
use serde::Deserialize;
use utoipa::ToSchema;

/// The body of a compatibility request. Each route uses some of the fields.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CompatRequest {
    #[schema(required, value_type = String)]
    key: Option<String>,
    value: Option<String>,
    /// Ends a value that is sent in parts.
    #[serde(default)]
    finish_value: bool,
    user: Option<CompatUser>,
}

/// A user name and password. They are checked if the cluster has users.
#[derive(Deserialize, ToSchema)]
struct CompatUser {
    user_id: String,
    /// The password, exactly as it was given to `dunlin user add`.
    #[serde(default)]
    password_hash: String,
}

/// An authenticated request.
pub(super) struct Input {
    pub(super) caller: Caller,
    key: Option<Vec<u8>>,
    value: Option<Bytes>,
    /// The `user_id` of the body, or empty.
    user: String,
    pub(super) is_last_part: bool,
    /// Holds the body's share of the memory budget.
    _body: Option<Received>,
}

impl Input {
    /// Parses the query string.
    pub(super) fn from_query(request: &ApiRequest, endpoint: &Endpoint) -> Result<Self, Problem> {
        let mut key = None;
        let mut value = None;
        endpoint.visit_query(request.head.uri.query(), |name, decoded| {
            if name == "key" {
                key = Some(decoded)
            } else {
                value = Some(decoded.into())
            }
            Ok(())
        })?;
        Ok(Input { caller: request.caller.clone(), key, value, user: String::new(), is_last_part: false, _body: None })
    }

    /// Parses the JSON body, authenticates its `user`, and checks that the caller has `role` for some key.
    pub(super) async fn from_body(request: &ApiRequest, role: Role) -> Result<Self, Problem> {
        let body = request.read_body(MAX_BATCH_BYTES).await?;
        let CompatRequest { key, value, finish_value, user } = serde_json::from_slice(&body.value)
            .map_err(|error| Problem::new(Code::RequestMalformed, format!("invalid request body: {error}")))?;
        let service = &request.state.service;
        let mut caller = request.caller.clone();
        let has_users = !service.authenticator().is_open() && !service.authenticator().rules().users.is_empty();
        if let Some(user) = user.as_ref()
            && has_users
        {
            let basic = Some((user.user_id.as_str(), user.password_hash.as_bytes()));
            let credentials = Credentials { basic, origin: Some(&request.origin), ..Credentials::default() };
            caller = service.authenticator().authenticate(credentials, service.now()).await?;
            connections::set_caller(&caller);
        }
        if !caller.has_role(role) {
            caller.authorize(role, b"")?;
        }
        let key = key.map(String::into_bytes);
        let value = value.map(Bytes::from);
        let user = user.map(|user| user.user_id).unwrap_or_default();
        Ok(Input { caller, key, value, user, is_last_part: finish_value, _body: Some(body) })
    }

    /// Returns the name under which the parts of this user accumulate.
    pub(super) fn upload_name(&self) -> String {
        format!("{}\n{}", self.caller.name(), self.user)
    }

    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(super) fn key(&self) -> Result<Key, Problem> {
        parse_key(self.key.as_deref().unwrap_or_default())
    }

    pub(super) fn value(&self) -> Result<Bytes, Problem> {
        self.value.clone().ok_or_else(|| Problem::invalid_parameter("value", "is missing", &["any text, also empty"]))
    }
}
