//! A regular expression whose search can be interrupted, which the `regex` crate does not offer.

use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{BuildError, NFA, State, WhichCaptures};
use regex_syntax::hir::Hir;
use std::sync::{Mutex, PoisonError};

/// Maximum size of a compiled regular expression. A Unicode class such as `\w` takes about 17 KiB per repetition.
const MAX_COMPILED_BYTES: usize = 3 << 19;

/// The DFA gives up when its states exceed this size, which bounds the time for building them.
const MAX_DFA_BYTES: usize = 512 << 10;

/// The number of NFA states that are visited between two checks of the time.
const STATES_PER_CHECK: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct Pattern {
    nfa: NFA,
    /// A lazy DFA, unless the expression is too large for one.
    dfa: Option<(DFA, Mutex<Cache>)>,
}

impl Pattern {
    pub(super) fn new(parsed: &Hir) -> Result<Pattern, Box<BuildError>> {
        let config =
            NFA::config().utf8(false).which_captures(WhichCaptures::None).nfa_size_limit(Some(MAX_COMPILED_BYTES));
        let nfa = NFA::compiler().configure(config).build_from_hir(parsed)?;
        let config =
            DFA::config().unicode_word_boundary(true).cache_capacity(MAX_DFA_BYTES).minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa.clone()).ok().map(|dfa| {
            let cache = dfa.create_cache();
            (dfa, Mutex::new(cache))
        });
        Ok(Pattern { nfa, dfa })
    }

    /// Returns whether any part of `text` matches, or `None` if `is_due` returns true first.
    pub(super) fn is_match(&self, text: &[u8], is_due: &dyn Fn() -> bool) -> Option<bool> {
        if let Some((dfa, cache)) = &self.dfa
            && let Ok(found) = dfa.try_search_fwd(
                &mut cache.lock().unwrap_or_else(PoisonError::into_inner),
                &Input::new(text).earliest(true),
            )
        {
            return Some(found.is_some());
        }
        self.simulate(text, is_due)
    }

    /// Follows all paths of the NFA at once (Thompson, "Regular Expression Search Algorithm", 1968).
    fn simulate(&self, text: &[u8], is_due: &dyn Fn() -> bool) -> Option<bool> {
        let mut current = vec![self.nfa.start_unanchored()];
        let mut next = Vec::new();
        let mut visited_at = vec![usize::MAX; self.nfa.states().len()];
        let mut visits = 0_usize;
        for at in 0..=text.len() {
            while let Some(id) = current.pop() {
                visits += 1;
                if visits.is_multiple_of(STATES_PER_CHECK) && is_due() {
                    return None;
                }
                if visited_at.get_mut(id.as_usize()).is_none_or(|visited| std::mem::replace(visited, at) == at) {
                    continue;
                }
                match self.nfa.state(id) {
                    State::ByteRange { trans } => {
                        if trans.matches(text, at) {
                            next.push(trans.next);
                        }
                    }
                    State::Sparse(sparse) => next.extend(sparse.matches(text, at)),
                    State::Dense(dense) => next.extend(dense.matches(text, at)),
                    State::Look { look, next } => {
                        if self.nfa.look_matcher().matches(*look, text, at) {
                            current.push(*next);
                        }
                    }
                    State::Union { alternates } => current.extend(alternates),
                    State::BinaryUnion { alt1, alt2 } => current.extend([*alt1, *alt2]),
                    State::Capture { next, .. } => current.push(*next),
                    State::Fail => {}
                    State::Match { .. } => return Some(true),
                }
            }
            std::mem::swap(&mut current, &mut next);
        }
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;

    fn pattern(text: &str) -> Pattern {
        Pattern::new(&regex_syntax::parse(text).unwrap()).unwrap()
    }

    #[test]
    fn both_engines_give_the_expected_results() {
        let cases = [
            (r"\bø+\b", "a øø b", "aø"),
            ("^(a|bc|d)*$", "abcd", "abd"),
            ("(?m)^x$", "a\nx", "ax"),
            ("^$", "", "a"),
            (r"(?i)\w{2}k", "-éaK", "-ak"),
        ];
        for (expression, matching, other) in cases {
            for engine in [Pattern::is_match, Pattern::simulate] {
                let results = [matching, other].map(|text| engine(&pattern(expression), text.as_bytes(), &|| false));
                assert_eq!(results, [Some(true), Some(false)], "{expression}");
            }
        }
    }

    #[test]
    fn only_a_slow_search_is_interrupted() {
        let mut random = Random::from_seed(1);
        let text: Vec<u8> = (0..100_000).map(|_| if random.chance(0.5) { b'a' } else { b'b' }).collect();
        assert_eq!(
            ["a[ab]{990}[cd]", "a[ab]+[cd]"].map(|expression| pattern(expression).is_match(&text, &|| true)),
            [None, Some(false)]
        );
    }
}
