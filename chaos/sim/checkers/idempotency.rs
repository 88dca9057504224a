//! Idempotency keys: one request takes effect at most once, and its repeats get its outcome.

use super::{Property, Violation};
use dunlin_model::base::Time;

/// One of the attempts that share an idempotency key.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    /// Identifies the request. Each request has another effect.
    pub(crate) request: usize,
    pub(crate) start: Time,
    pub(crate) end: Time,
    pub(crate) response: Response,
}

/// The response to an [`Attempt`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Response {
    /// A success with this outcome.
    Applied(String),
    /// The key belongs to another request.
    Reused,
    /// A disk or a quota is full.
    NoSpace,
    /// Any other failure, or no response.
    Unknown,
}

/// Checks the responses to the `attempts` with one idempotency key.
pub(crate) fn check_repeats(attempts: &[Attempt]) -> Option<Violation> {
    let fail = |problem: &str| Some(Violation::new(Property::Idempotency, format!("{problem}: {attempts:?}")));
    for one in attempts {
        let has_rival = attempts.iter().any(|other| other.request != one.request && other.start <= one.end);
        if one.response == Response::Reused && !has_rival {
            return fail("a key was refused as reused, but only one request had it");
        }
        let Response::Applied(_) = one.response else { continue };
        for other in attempts {
            let is_repeat = other.request == one.request;
            match other.response {
                Response::Applied(_) if !is_repeat => return fail("two requests with one key have succeeded"),
                Response::Applied(_) if other.response != one.response => return fail("a repeat has another outcome"),
                Response::Reused if is_repeat => return fail("a request has both succeeded and been refused"),
                Response::NoSpace if is_repeat && one.end < other.start => return fail("a repeat needed space"),
                _ => {}
            }
        }
    }
    None
}

/// Checks the requests that have taken effect in the end. `effects` has a request once for each time that it did.
/// `disk_losses` counts the losses that can have undone an acknowledged write.
pub(crate) fn check_effects(attempts: &[Attempt], effects: &[usize], disk_losses: usize) -> Option<Violation> {
    let applied = attempts.iter().find(|attempt| matches!(attempt.response, Response::Applied(_)));
    let may_have_applied = |attempt: &Attempt| !matches!(attempt.response, Response::Reused | Response::NoSpace);
    let is_valid = match (effects, applied) {
        ([], applied) => applied.is_none() || disk_losses > 0,
        ([effect], Some(applied)) => *effect == applied.request,
        ([effect], None) => attempts.iter().any(|attempt| attempt.request == *effect && may_have_applied(attempt)),
        _ => false,
    };
    let detail = format!("the requests {effects:?} have taken effect after {attempts:?}");
    (!is_valid).then(|| Violation::new(Property::Idempotency, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns attempts that follow each other.
    fn attempts<const N: usize>(responses: [(usize, Response); N]) -> Vec<Attempt> {
        let attempt = |((request, response), at)| Attempt { request, start: Time(at), end: Time(at + 1), response };
        responses.into_iter().zip((0..).step_by(2)).map(attempt).collect()
    }

    fn applied(outcome: &str) -> Response {
        Response::Applied(outcome.into())
    }

    #[test]
    fn repeat_gets_the_first_outcome_and_another_request_is_refused() {
        for second in [(0, applied("1")), (0, Response::Unknown), (1, Response::Reused), (1, Response::NoSpace)] {
            assert_eq!(check_repeats(&attempts([(0, applied("1")), second])), None);
        }
        for second in [(0, applied("2")), (1, applied("1")), (0, Response::Reused), (0, Response::NoSpace)] {
            assert!(check_repeats(&attempts([(0, applied("1")), second])).is_some());
        }
        assert!(check_repeats(&attempts([(0, Response::Reused), (1, applied("1"))])).is_some());
    }

    #[test]
    fn only_one_request_takes_effect_and_only_once() {
        let acknowledged = attempts([(0, Response::Unknown), (1, applied("1"))]);
        assert_eq!(check_effects(&acknowledged, &[1], 0), None);
        assert_eq!(check_effects(&acknowledged, &[], 1), None);
        for effects in [&[][..], &[0], &[0, 1], &[1, 1]] {
            assert!(check_effects(&acknowledged, effects, 0).is_some(), "{effects:?}");
        }
        let failed = attempts([(0, Response::Unknown), (1, Response::NoSpace)]);
        assert_eq!(check_effects(&failed, &[0], 0), None);
        assert!(check_effects(&failed, &[1], 0).is_some());
    }
}
