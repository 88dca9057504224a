#!/usr/bin/env python3
"""Exhaustive model of the acknowledgement-counting rule (see docs/internals/protocol-rules.md).

Usage: acknowledgements.py

A coordinator needs acknowledgements from node X and two other replicas, the sources. X may lose its disk at any time
and bootstrap from a source, which then reports X's new actor in its acknowledgements. The coordinator can compare
actors only for equality. The model counts these violations:

  lost   the write succeeds although X's copy is gone and X bootstrapped from a source that did not have the write
  stuck  all messages were delivered and X has the write, but the write does not succeed
"""

from typing import NamedTuple

VARIANTS = {
    "ok": "the write is resent to X under a new id; the response overrides the actors reported before the resend",
    "no-recheck": "X's copy never counts once a source has reported a different actor",
    "last-report": "only the most recently reported actor is compared",
    "same-id": "the write is resent under its original id",
    "overrides-all": "the response also overrides actors reported after the resend",
}
LOSSES, SOURCES = 3, (0, 1)


class State(NamedTuple):
    # X's current actor.
    actor: int = 0
    # Whether X's disk has the write.
    has_write: bool = False
    # The actor of X that each source last served.
    bootstrapped_actors: tuple = (None, None)
    # The sources that have the write.
    stored: frozenset = frozenset()
    in_flight: frozenset = frozenset({("x", None), ("source", 0), ("source", 1)})
    # The remaining fields are the coordinator's state. This is the actor in X's acknowledgement.
    acked_actor: object = None
    # The sources that have acknowledged.
    acknowledged: frozenset = frozenset()
    # The actors that they reported.
    reported: frozenset = frozenset()
    # The value of `reported` at each resend.
    rechecked: frozenset = frozenset()
    # Pairs of actors known to be (earlier, later).
    in_order: frozenset = frozenset()


def counts(state):
    return state.acked_actor is not None and all(
        a == state.acked_actor or (a, state.acked_actor) in state.in_order for a in state.reported
    )


def recheck(state, variant):
    if variant == "no-recheck" or state.acked_actor is None or counts(state) or state.reported in state.rechecked:
        return state
    return state._replace(
        rechecked=state.rechecked | {state.reported}, in_flight=state.in_flight | {("x", state.reported)}
    )


def deliver(state, message, variant):
    state = state._replace(in_flight=state.in_flight - {message})
    if message[0] == "x":
        return state._replace(has_write=True, in_flight=state.in_flight | {("ack", message[1], state.actor)})
    if message[0] == "source":
        return state._replace(
            stored=state.stored | {message[1]},
            in_flight=state.in_flight | {("durable", message[1], state.bootstrapped_actors[message[1]])},
        )
    if message[0] == "durable":
        reported = frozenset({message[2]} - {None})
        return recheck(
            state._replace(
                acknowledged=state.acknowledged | {message[1]},
                reported=reported if reported and variant == "last-report" else state.reported | reported,
            ),
            variant,
        )
    _, overridden, actor = message
    if variant == "same-id" and state.rechecked or variant == "overrides-all" and overridden:
        overridden = state.reported
    if overridden:
        state = state._replace(acked_actor=actor, in_order=state.in_order | {(a, actor) for a in overridden})
    return recheck(state._replace(acked_actor=actor) if state.acked_actor is None else state, variant)


def steps(state, variant):
    for message in state.in_flight:
        yield deliver(state, message, variant)
        # The network may duplicate the acknowledgement.
        if message[0] == "ack" and message[1] is None and state.acked_actor is None:
            after = deliver(state, message, variant)
            yield after._replace(in_flight=after.in_flight | {message})
    if state.actor < LOSSES:
        yield state._replace(actor=state.actor + 1, has_write=False)
    for source in SOURCES:
        if state.actor > 0 and source not in state.stored:
            yield state._replace(
                bootstrapped_actors=tuple(
                    state.actor if i == source else a for i, a in enumerate(state.bootstrapped_actors)
                )
            )


def explore(variant):
    seen, pending, lost, stuck = {State()}, [State()], 0, 0
    while pending:
        state = pending.pop()
        if counts(state) and len(state.acknowledged) == len(SOURCES):
            # Only the checker may use the order of actors.
            lost += any(a is not None and a > state.acked_actor for a in state.bootstrapped_actors)
            continue
        stuck += not state.in_flight and state.has_write
        for after in set(steps(state, variant)) - seen:
            seen.add(after)
            pending.append(after)
    return len(seen), lost, stuck


if __name__ == "__main__":
    for variant, meaning in VARIANTS.items():
        states, lost, stuck = explore(variant)
        print(f"{variant:12} {states:7} states, lost {lost:4}, stuck {stuck:4}   {meaning}")
        assert (lost + stuck == 0) == (variant == "ok")
