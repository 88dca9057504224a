//! What the answer to a GET shows of a key.

use bytes::Bytes;
use dunlin::causal::{Actor, Dot};
use dunlin::client::{ClientError, ReadResult, Response};
use serde::Deserialize;

/// The form of an answer that names the dot of each value (docs/http-api.md).
pub(super) const ENVELOPE: &str = "application/vnd.dunlin.siblings+json";

/// All values of a key, and the token that says so.
#[derive(Debug)]
pub(super) struct View {
    /// Each with its dot, if they came in an envelope.
    pub(super) values: Vec<(Bytes, Option<Dot>)>,
    pub(super) token: String,
}

#[derive(Deserialize)]
struct Envelope {
    context: String,
    siblings: Vec<EnvelopeSibling>,
}

/// The harness writes nothing but text.
#[derive(Deserialize)]
struct EnvelopeSibling {
    id: String,
    value: String,
}

/// Why an answer shows nothing.
#[derive(Debug)]
pub(super) enum ReadError {
    /// There was none, or one that a node in trouble may give.
    Failed(String),
    /// No node may answer so.
    Invalid(String),
}

impl View {
    /// Understands what came of a GET, in either form.
    pub(super) fn of(result: &Result<Response, ClientError>) -> Result<View, ReadError> {
        let answer = result.as_ref().map_err(|error| ReadError::Failed(error.to_string()))?;
        let told = || format!("{} {}", answer.status, answer.code().unwrap_or_default());
        match answer.status.as_u16() {
            200 if answer.header("content-type") == Some(ENVELOPE) => {
                View::from_envelope(answer).map_err(ReadError::Invalid)
            }
            200 | 404 | 409 => View::from_plain(answer).map_err(ReadError::Invalid),
            429 | 503 | 504 => Err(ReadError::Failed(told())),
            _ => Err(ReadError::Invalid(format!("a GET was answered {}", told()))),
        }
    }

    fn from_plain(answer: &Response) -> Result<View, String> {
        let ReadResult { siblings, omitted: left_out, context } = ReadResult::parse(answer)?;
        if left_out > 0 {
            return Err(format!("{left_out} values did not fit into the answer, short as they are"));
        }
        Ok(View { values: siblings.into_iter().map(|sibling| (sibling.value, None)).collect(), token: context })
    }

    fn from_envelope(answer: &Response) -> Result<View, String> {
        let Envelope { context, siblings } = serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
        let value =
            |EnvelopeSibling { id, value }| Ok((value.into(), Some(dot_of(&id).ok_or(format!("{id} is no dot"))?)));
        Ok(View { values: siblings.into_iter().map(value).collect::<Result<_, String>>()?, token: context })
    }
}

/// The dot that a sibling's `id` spells.
fn dot_of(id: &str) -> Option<Dot> {
    let (actor, counter) = id.split_once('-')?;
    Some(Dot { actor: Actor(u64::from_str_radix(actor, 16).ok()?), counter: counter.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_is_read_as_nodes_spell_it() {
        let long = Dot { actor: Actor(0xab << 40), counter: 17 };
        assert_eq!((dot_of(&long.to_string()), dot_of("ab")), (Some(long), None));
    }
}
