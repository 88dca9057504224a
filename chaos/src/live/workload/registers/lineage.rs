//! A register's history in dots: the only place where the live harness looks into tokens.

use dunlin::causal::{Dot, DotSet, Token, live_hash};
use dunlin_sim::WriteId;
use dunlin_sim::checkers::covers;
use std::collections::{BTreeMap, BTreeSet};

/// What answers and tokens have said of one register.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// Under which dots each value was acknowledged or shown.
    pub(super) dots: BTreeMap<WriteId, BTreeSet<Dot>>,
    /// What each write supersedes: its token, or without one that of its answer. None if it had neither.
    pub(super) contexts: BTreeMap<WriteId, DotSet>,
}

impl Lineage {
    /// A write went out with this token, if any, and was acknowledged with that one, if at all.
    pub(super) fn written(&mut self, id: WriteId, sent: Option<Token>, answered: Option<Token>) {
        if let Some(dot) = answered.as_ref().and_then(own_dot) {
            self.shown(id, dot);
        }
        self.contexts.extend(sent.or(answered).map(|token| (id, token.context)));
    }

    /// An answer has named the dot of a value.
    pub(super) fn shown(&mut self, id: WriteId, dot: Dot) {
        self.dots.entry(id).or_default().insert(dot);
    }

    /// None if nobody knows what the first has superseded.
    pub(super) fn supersedes(&self, by: WriteId, id: WriteId) -> Option<bool> {
        let context = self.contexts.get(&by)?;
        Some(self.dots.get(&id).is_some_and(|dots| dots.iter().any(|dot| covers(context, *dot))))
    }
}

/// The token of a put has its dot as the last of some actor, and the hash of that alone (PROTOCOL R4). That of a delete has none.
fn own_dot(token: &Token) -> Option<Dot> {
    let mut last =
        token.context.iter().filter_map(|(actor, counters)| Some(Dot { actor, counter: counters.ranges().last()?.1 }));
    last.find(|dot| live_hash([*dot].into_iter()) == token.live_hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin::causal::Actor;

    #[test]
    fn the_answer_to_a_put_tells_its_dot_and_that_to_a_delete_none() {
        let [other, own] = [1, 2].map(|actor| Dot { actor: Actor(actor), counter: 5 });
        let answer = |live: DotSet| Some(Token::of([other, own].into_iter().collect(), &live));
        let mut lineage = Lineage::default();
        lineage.written(WriteId(0), None, answer(own.into()));
        lineage.written(WriteId(1), None, answer(DotSet::EMPTY));
        assert_eq!(lineage.dots, [(WriteId(0), [own].into())].into());
        assert_eq!(lineage.supersedes(WriteId(1), WriteId(0)), Some(true));
    }
}
