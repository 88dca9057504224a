//! What the answer to a GET shows of a key.

use bytes::Bytes;
use dunlin::causal::{Actor, Dot};
use dunlin::client::{Answer, ClientError, Reading};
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
    siblings: Vec<Enclosed>,
}

/// The harness writes nothing but text.
#[derive(Deserialize)]
struct Enclosed {
    id: String,
    value: String,
}

/// Why an answer shows nothing.
#[derive(Debug)]
pub(super) enum Unseen {
    /// There was none, or one that a node in trouble may give.
    Failed(String),
    /// No node may answer so.
    Wrong(String),
}

impl View {
    /// Understands what came of a GET, in either form.
    pub(super) fn of(result: &Result<Answer, ClientError>) -> Result<View, Unseen> {
        let answer = result.as_ref().map_err(|error| Unseen::Failed(error.to_string()))?;
        let told = || format!("{} {}", answer.status, answer.code().unwrap_or_default());
        match answer.status.as_u16() {
            200 if answer.header("content-type") == Some(ENVELOPE) => View::enclosed(answer).map_err(Unseen::Wrong),
            200 | 404 | 409 => View::plain(answer).map_err(Unseen::Wrong),
            429 | 503 | 504 => Err(Unseen::Failed(told())),
            _ => Err(Unseen::Wrong(format!("a GET was answered {}", told()))),
        }
    }

    fn plain(answer: &Answer) -> Result<View, String> {
        let Reading { siblings, left_out, context } = Reading::of(answer)?;
        if left_out > 0 {
            return Err(format!("{left_out} values did not fit into the answer, short as they are"));
        }
        Ok(View { values: siblings.into_iter().map(|sibling| (sibling.value, None)).collect(), token: context })
    }

    fn enclosed(answer: &Answer) -> Result<View, String> {
        let Envelope { context, siblings } = serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
        let value = |Enclosed { id, value }| Ok((value.into(), Some(dot_of(&id).ok_or(format!("{id} is no dot"))?)));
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
