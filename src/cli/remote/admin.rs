//! Requests to the JSON routes under `/admin` and `/cluster`.

use super::DEFAULT_URL;
use super::login::LoginArgs;
use crate::cli::process::block_on::{block_on, cannot_start};
use crate::cli::process::exit::Failure;
use crate::cli::process::stdout::OutputFormat;
use crate::client::{Method, Request, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Connection and output options of the administrative commands.
#[derive(clap::Args)]
pub(crate) struct AdminArgs {
    /// URL of any node
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL, value_name = "URL")]
    url: String,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    format: OutputFormat,
}

impl AdminArgs {
    /// Fetches `path` and prints the response, formatted by `table` unless `--json` was given.
    pub(crate) fn print(&self, path: &str, table: fn(&Value) -> String) -> Result<(), Failure> {
        let response: Value = self.request(Method::GET, path, None)?;
        self.format.print(&response, &table(&response))
    }

    /// Prints the response as JSON if `--json` was given, and `text` otherwise.
    pub(crate) fn show(&self, response: &impl Serialize, text: &str) -> Result<(), Failure> {
        self.format.print(response, text)
    }

    /// Sends a request and parses the JSON response, treating 204 as `null`. Any status but 2xx is an error.
    pub(crate) fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<String>,
    ) -> Result<T, Failure> {
        let failed = |error: String| Failure::new(format!("{}{path}: {error}", self.url));
        let request = Request::raw(method, path);
        let request = match body {
            Some(body) => request.body(body),
            None => request,
        };
        let client = self.login.client([self.url.as_str()]).map_err(|error| failed(error.to_string()))?;
        let response = block_on(client.send(request)).map_err(|error| cannot_start(&error))?;
        let response = response.map_err(|error| failed(error.to_string()))?;
        if !response.status.is_success() {
            let body = response.json().and_then(|problem| problem.get("detail").or(problem.get("reasons")).map(text));
            let body = body.unwrap_or_else(|| String::from_utf8_lossy(&response.body).into_owned());
            return Err(failed(format!("{} {body}", response.status)));
        }
        let body = if response.status == StatusCode::NO_CONTENT { &b"null"[..] } else { &response.body };
        serde_json::from_slice(body).map_err(|error| failed(format!("invalid response: {error}")))
    }
}

/// Formats a JSON value, without quotes if it is a string.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
