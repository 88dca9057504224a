//! The dots and contexts of a register's writes, taken from responses and decoded context tokens.

use dunlin_model::causal::{Dot, DotSet, Token, live_hash};
use dunlin_sim::WriteId;
use dunlin_sim::checkers::covers;
use std::collections::{BTreeMap, BTreeSet};

/// The causal history of one register.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// The dots under which each value was acknowledged or returned.
    pub(super) dots: BTreeMap<WriteId, BTreeSet<Dot>>,
    /// The context that each write supersedes: that of its request, or else that of its response. Absent if it had
    /// neither.
    pub(super) contexts: BTreeMap<WriteId, DotSet>,
}

impl Lineage {
    /// Records the tokens in a write's request and in its acknowledgement.
    pub(super) fn written(&mut self, id: WriteId, sent: Option<Token>, returned: Option<Token>) {
        if let Some(dot) = returned.as_ref().and_then(own_dot) {
            self.shown(id, dot);
        }
        self.contexts.extend(sent.or(returned).map(|token| (id, token.context)));
    }

    /// Records the dot that a response gave for a value.
    pub(super) fn shown(&mut self, id: WriteId, dot: Dot) {
        self.dots.entry(id).or_default().insert(dot);
    }

    /// Returns whether `by` supersedes `id`, or `None` if the context of `by` is unknown.
    pub(super) fn supersedes(&self, by: WriteId, id: WriteId) -> Option<bool> {
        let context = self.contexts.get(&by)?;
        Some(self.dots.get(&id).is_some_and(|dots| dots.iter().any(|dot| covers(context, *dot))))
    }
}

/// Returns the dot of a put from the token in its response, or `None` for a delete. The dot is the last one of some
/// actor, and the token's live hash covers only that dot (write-context rule).
fn own_dot(token: &Token) -> Option<Dot> {
    let mut last =
        token.context.iter().filter_map(|(actor, counters)| Some(Dot { actor, counter: counters.ranges().last()?.1 }));
    last.find(|dot| live_hash([*dot].into_iter()) == token.live_hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::Actor;

    #[test]
    fn put_response_yields_a_dot_and_delete_response_does_not() {
        let [other, own] = [1, 2].map(|actor| Dot { actor: Actor(actor), counter: 5 });
        let response = |live: DotSet| Some(Token::of([other, own].into_iter().collect(), &live));
        let mut lineage = Lineage::default();
        lineage.written(WriteId(0), None, response(own.into()));
        lineage.written(WriteId(1), None, response(DotSet::EMPTY));
        assert_eq!(lineage.dots, [(WriteId(0), [own].into())].into());
        assert_eq!(lineage.supersedes(WriteId(1), WriteId(0)), Some(true));
    }
}
