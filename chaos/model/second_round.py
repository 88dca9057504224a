#!/usr/bin/env python3
"""Randomized model of plain writes that supersede unseen versions afterwards (one key, N=3, R=W=2, no failures).

Usage: second_round.py [SCHEDULES]

The coordinator stores and replicates the write at once. An acknowledgement names the versions that the write did not
cover, and the coordinator supersedes them in a second round before it responds. Readers may see siblings in between,
which the model allows. It reports these violations:

  lost         a read returns no value, although nothing was deleted
  resurrected  a read returns a value after a client has read it and overwritten it
  stale        a read returns a value after a plain write that began later has been acknowledged

Only "read-first", the implemented design, has none. See docs/decisions/0005-read-before-plain-writes.md.
"""

import random
import sys
from collections import Counter

from plain_writes import N, merge

VARIANTS = {
    "read-first": "the coordinator reads a peer's context before it allocates a dot",
    "write-again": "the second round writes the value under a new dot",
    "delete-all": "the second round deletes the named versions",
    "delete-older": "it deletes only those with an older timestamp; the clocks differ by a few message delays",
}
EMPTY = (frozenset(), frozenset())


class World:
    def __init__(self, seed, variant):
        self.random, self.variant = random.Random(seed), variant
        self.skew = [self.random.randrange(10) for _ in range(N)]
        # The live dots and the context on each node.
        self.states = [EMPTY] * N
        # The write and the timestamp of each dot.
        self.dots = []
        self.network, self.time = [], 0
        self.acknowledged, self.violations = set(), set()
        # The violation that a read commits if it returns a write.
        self.forbidden = {}
        self.last_read = EMPTY

    def allocate(self, node, write, context):
        self.dots.append((write, (self.time + self.skew[node], node)))
        dot = frozenset([len(self.dots) - 1])
        return dot, context | dot

    def round(self, node, state, on_quorum):
        """Stores `state` and sends it to both peers. Calls `on_quorum` with the state in the first response."""
        self.states[node] = merge(self.states[node], state)
        waiting = [on_quorum]

        def receive(peer):
            self.states[peer] = theirs = merge(self.states[peer], state)
            self.network.append(lambda: waiting and waiting.pop()(theirs))

        self.network += [lambda peer=peer: receive(peer) for peer in range(N) if peer != node]

    def acknowledge(self, write, superseded, violation):
        self.acknowledged.add(write)
        self.forbidden.update(dict.fromkeys(superseded, violation))

    def plain_put(self, node):
        write, earlier = self.time, set(self.acknowledged)

        def done(_=None):
            self.acknowledge(write, earlier - set(self.forbidden), "stale")

        def store(context, then):
            state = self.allocate(node, write, self.states[node][1] | context)
            self.round(node, state, lambda theirs: then(state[0], theirs))

        def supersede(dot, theirs):
            unseen = theirs[0] - dot if dot <= theirs[0] else frozenset()
            if self.variant == "delete-older":
                unseen = frozenset(other for other in unseen if self.dots[other][1] < self.dots[min(dot)][1])
            if not unseen:
                done()
            elif self.variant == "write-again":
                store(theirs[1], lambda *_: done())
            else:
                self.round(node, (frozenset(), theirs[1] - theirs[0] | unseen), done)

        if self.variant == "read-first":
            self.round(node, EMPTY, lambda theirs: store(theirs[1], lambda *_: done()))
        else:
            store(frozenset(), supersede)

    def overwrite(self, node):
        """Writes with the context of the last read."""
        write, (live, context) = self.time, self.last_read
        seen = [self.dots[dot][0] for dot in live]
        self.round(node, self.allocate(node, write, context), lambda _: self.acknowledge(write, seen, "resurrected"))

    def read(self):
        self.last_read = merge(*self.random.sample(self.states, 2))
        writes = {self.dots[dot][0] for dot in self.last_read[0]}
        self.violations |= {self.forbidden[write] for write in writes if write in self.forbidden}
        if self.acknowledged and not writes:
            self.violations.add("lost")

    def run(self):
        for self.time in range(80):
            choice = self.random.random()
            if choice < 0.1:
                self.plain_put(self.random.randrange(N))
            elif choice < 0.15:
                self.overwrite(self.random.randrange(N))
            elif choice < 0.35:
                self.read()
            elif self.network:
                self.network.pop(self.random.randrange(len(self.network)))()
        return self.violations


if __name__ == "__main__":
    schedules = int(sys.argv[1]) if len(sys.argv) > 1 else 5000
    for variant in VARIANTS:
        found = Counter(violation for seed in range(schedules) for violation in World(seed, variant).run())
        print(f"{variant:13s} schedules={schedules} {dict(found)}", flush=True)
