//! Tests of the encoding and validation of the persisted state.

use super::{first, next};
use crate::control::layouts::LayoutState;
use crate::replication::Ballot;
use dunlin_model::base::NodeId;
use std::sync::Arc;

fn decoded(state: &LayoutState) -> Result<LayoutState, String> {
    rmp_serde::from_slice(&rmp_serde::to_vec(state).unwrap()).map_err(|error| error.to_string())
}

#[test]
fn state_round_trips_through_encoding() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut state = LayoutState::new(one);
    state.adopt(Arc::clone(&two));
    state.end_before(2);
    state.acceptor.accept(Ballot { round: 3, proposer: NodeId(2) }, next(&two, &[1, 2]));
    assert_eq!(decoded(&state), Ok(state.clone()));
    assert_eq!((state.ending.len(), state.read_version), (1, 2));
}

#[test]
fn decoding_rejects_each_invalid_state() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let three = next(&two, &[1, 2]);
    let rejection = |change: &dyn Fn(&mut LayoutState)| {
        let mut state = LayoutState::new(Arc::clone(&one));
        change(&mut state);
        decoded(&state).unwrap_err()
    };
    assert!(rejection(&|state| state.versions.clear()).contains("0 live layouts"));
    assert!(rejection(&|state| state.versions = vec![Arc::clone(&one); 65]).contains("65 live layouts"));
    assert!(rejection(&|state| state.versions.push(Arc::clone(&three))).contains("layout 3 does not follow"));
    assert!(rejection(&|state| state.ending.push(Arc::clone(&two))).contains("layout 2 does not follow"));
    assert!(rejection(&|state| state.read_version = 2).contains("read version 2 is not"));
    let ballot = Ballot { round: 1, proposer: NodeId(1) };
    assert!(rejection(&|state| _ = state.acceptor.accept(ballot, Arc::clone(&three))).contains("layout 3"));
}

#[test]
fn progress_cannot_refer_to_an_accepted_layout_that_was_not_chosen() {
    let one = first(&[1, 2, 3]);
    let accepted = next(&one, &[1, 2]);
    let mut snapshot = LayoutState::new(Arc::clone(&one));
    snapshot.acceptor.accept(Ballot { round: 1, proposer: NodeId(2) }, Arc::clone(&accepted));
    for (chosen, is_in_snapshot) in [(accepted, true), (next(&one, &[1, 3]), false)] {
        let mut state = snapshot.clone();
        state.adopt(chosen);
        assert_eq!(state.progress_since(&snapshot).is_some(), is_in_snapshot);
    }
}
