//! Parses GET responses into values, dots and a context token.

use bytes::Bytes;
use dunlin_api::{Sibling, Siblings};
use dunlin_client::{ClientError, ReadResult, Response};
use dunlin_model::causal::{Actor, Dot};

/// Media type of the siblings envelope, which includes the dot of each value (see docs/reference/http-api.md).
pub(super) const ENVELOPE: &str = "application/vnd.dunlin.siblings+json";

/// The values of a key and the context token that covers them.
#[derive(Debug)]
pub(super) struct View {
    /// Each value, with its dot if the response was a siblings envelope.
    pub(super) values: Vec<(Bytes, Option<Dot>)>,
    pub(super) token: String,
}

/// The reason why a read returned no result.
#[derive(Debug)]
pub(super) enum ReadError {
    /// There was no response, or an error response that a fault can cause.
    Failed(String),
    /// The response violates the HTTP API.
    Invalid(String),
}

impl View {
    /// Parses the result of a GET, with or without the siblings envelope.
    pub(super) fn of(result: &Result<Response, ClientError>) -> Result<View, ReadError> {
        let response = result.as_ref().map_err(|error| ReadError::Failed(error.to_string()))?;
        let describe = || format!("{} {}", response.status, response.code().unwrap_or_default());
        match response.status.as_u16() {
            200 if response.header("content-type") == Some(ENVELOPE) => {
                View::from_envelope(response).map_err(ReadError::Invalid)
            }
            200 | 404 | 409 => View::from_plain(response).map_err(ReadError::Invalid),
            429 | 503 | 504 => Err(ReadError::Failed(describe())),
            _ => Err(ReadError::Invalid(format!("unexpected response to a GET: {}", describe()))),
        }
    }

    fn from_plain(response: &Response) -> Result<View, String> {
        let ReadResult { siblings, omitted: left_out, context } =
            ReadResult::parse(response).map_err(|error| error.to_string())?;
        if !left_out.is_empty() {
            return Err(format!("the response omitted {} siblings although the values are small", left_out.len()));
        }
        Ok(View { values: siblings.into_iter().map(|sibling| (sibling.value, None)).collect(), token: context })
    }

    fn from_envelope(response: &Response) -> Result<View, String> {
        let Siblings { context, siblings, .. } = response.parse().map_err(|error| error.to_string())?;
        let value = |Sibling { id, value, .. }| {
            // The harness writes only text, so values are never base64-encoded.
            let value = value.ok_or_else(|| format!("sibling {id} has no value"))?;
            Ok((value.into(), Some(dot_of(&id).ok_or(format!("{id} is not a valid dot"))?)))
        };
        Ok(View { values: siblings.into_iter().map(value).collect::<Result<_, String>>()?, token: context })
    }
}

/// Parses the `id` of a sibling as a dot.
fn dot_of(id: &str) -> Option<Dot> {
    let (actor, counter) = id.split_once('-')?;
    Some(Dot { actor: Actor(u64::from_str_radix(actor, 16).ok()?), counter: counter.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_parses_from_its_display_form() {
        let long = Dot { actor: Actor(0xab << 40), counter: 17 };
        assert_eq!((dot_of(&long.to_string()), dot_of("ab")), (Some(long), None));
    }
}
