#!/usr/bin/env python3
"""Which acknowledgements of one write count (PROTOCOL R5), where actors have no order: every schedule of a small model.

The coordinator has the write and needs the copies of X and of two sources. X may lose its disk, before the write or during it, and
fill from a source, which from then on names X's actor in its acknowledgements. The coordinator only compares actors for equality.
  lost   the write is answered, X's copy is gone, and a source has filled X's next disk without the write before it acknowledged
  stuck  all messages have come, X has the write, and it is not answered
usage: acknowledgements.py
"""
from typing import NamedTuple

VARIANTS = {
    "ok": "X is asked again under a new number; its answer settles what had been said when that was sent",
    "no-recheck": "a copy whose node is named with another actor never counts (seed 13017200)",
    "last-word": "only the actor that was named last is compared",
    "same-number": "X is asked again under the write's own number",
    "settles-all": "the answer settles what has been said when it comes",
}
LOSSES, SOURCES = 3, (0, 1)


class State(NamedTuple):
    actor: int = 0                        # X's
    has: bool = False                     # does X's disk have the write?
    names: tuple = (None, None)           # the actor that each source has filled last
    stored: frozenset = frozenset()       # sources that have the write
    wire: frozenset = frozenset({("x", None), ("source", 0), ("source", 1)})
    copy: object = None                   # the coordinator's: the actor of X's acknowledgement,
    heard: frozenset = frozenset()        # the sources that have acknowledged,
    named: frozenset = frozenset()        # the actors that they have named,
    asked: frozenset = frozenset()        # what had been named at each recheck,
    in_order: frozenset = frozenset()     # and (earlier, later)


def counts(s):
    return s.copy is not None and all(a == s.copy or (a, s.copy) in s.in_order for a in s.named)


def recheck(s, variant):
    if variant == "no-recheck" or s.copy is None or counts(s) or s.named in s.asked:
        return s
    return s._replace(asked=s.asked | {s.named}, wire=s.wire | {("x", s.named)})


def deliver(s, message, variant):
    s = s._replace(wire=s.wire - {message})
    if message[0] == "x":
        return s._replace(has=True, wire=s.wire | {("ack", message[1], s.actor)})
    if message[0] == "source":
        return s._replace(stored=s.stored | {message[1]}, wire=s.wire | {("durable", message[1], s.names[message[1]])})
    if message[0] == "durable":
        named = frozenset({message[2]} - {None})
        return recheck(s._replace(heard=s.heard | {message[1]}, named=named if named and variant == "last-word" else s.named | named), variant)
    _, settled, actor = message
    if variant == "same-number" and s.asked or variant == "settles-all" and settled:
        settled = s.named
    if settled:
        s = s._replace(copy=actor, in_order=s.in_order | {(a, actor) for a in settled})
    return recheck(s._replace(copy=actor) if s.copy is None else s, variant)


def steps(s, variant):
    for message in s.wire:
        yield deliver(s, message, variant)
        if message[0] == "ack" and message[1] is None and s.copy is None:  # the network may repeat it
            after = deliver(s, message, variant)
            yield after._replace(wire=after.wire | {message})
    if s.actor < LOSSES:
        yield s._replace(actor=s.actor + 1, has=False)
    for source in SOURCES:
        if s.actor > 0 and source not in s.stored:
            yield s._replace(names=tuple(s.actor if i == source else a for i, a in enumerate(s.names)))


def explore(variant):
    seen, todo, lost, stuck = {State()}, [State()], 0, 0
    while todo:
        s = todo.pop()
        if counts(s) and len(s.heard) == len(SOURCES):
            lost += any(a is not None and a > s.copy for a in s.names)  # the oracle alone knows the order
            continue
        stuck += not s.wire and s.has
        for after in set(steps(s, variant)) - seen:
            seen.add(after)
            todo.append(after)
    return len(seen), lost, stuck


if __name__ == "__main__":
    for variant, meaning in VARIANTS.items():
        states, lost, stuck = explore(variant)
        print(f"{variant:12} {states:7} states, lost {lost:4}, stuck {stuck:4}   {meaning}")
        assert (lost + stuck == 0) == (variant == "ok")
