#!/usr/bin/env python3
"""Randomized model of a rejected design: plain writes that do not read contexts first (one key, N=3, R=W=2).

Usage: plain_writes.py [SCHEDULES] [VARIANT | all] [FIRST_SEED]

The coordinator allocates a dot immediately and holds the write back from readers until W copies are durable. A replica
rejects the write if it has a version that the write does not cover. If both replicas reject it, the coordinator retries
with a new dot that covers their versions. The model reports these violations:

  false-sibling  a read returns a write together with one that was acknowledged before it started
  lost           a read misses an acknowledged write
  resurrected    a read returns a value that had been read and then overwritten
  stuck          a write on a live node never finishes

The design works without faults. In the "death-" variants one node fails, and each of them violates a property.
See docs/decisions/0005-read-before-plain-writes.md.
"""

import random
import sys

VARIANTS = {
    "ok": "the protocol described above, without faults",
    "show-at-once": "the coordinator exposes its write as soon as it is durable locally",
    "merge": "replicas merge a conflicting write instead of rejecting it",
    "retry-early": "the coordinator allocates a new dot after the first rejection",
    "yield": "a held write also causes rejections, and the coordinator with the higher id retries",
    "no-order": "two coordinators reject each other's writes",
    "death-waits": "after one rejection, the coordinator waits for the failed replica",
    "death-retries": "it allocates a new dot, although the failed replica may have exposed the write",
    "death-insists": "it forces the remaining replica to merge the write",
}
N, W = 3, 2


def merge(a, b):
    (va, ca), (vb, cb) = a, b
    return frozenset(v for v in va if v in vb or v not in cb) | frozenset(
        v for v in vb if v in va or v not in ca
    ), ca | cb


class World:
    def __init__(self, seed, variant):
        self.r, self.variant = random.Random(seed), variant
        # The state that readers see on each node: (live dots, context).
        self.visible = [(frozenset(), frozenset())] * N
        # The write that each coordinator is holding back.
        self.held = [None] * N
        # Writes queued behind the held one.
        self.queue = [[] for _ in range(N)]
        self.net, self.dot, self.time, self.violations = [], 0, 0, []
        # Write id -> [time sent, time acknowledged, coordinator].
        self.writes = {}
        self.write_of = {}
        self.retries = 0
        # The failed node, the context of each dot, and the dots that were returned by a read.
        self.dead, self.context_of, self.was_read = None, {}, set()

    def allocate(self, x, w, extra=(frozenset(), frozenset())):
        self.dot += 1
        d = self.dot
        self.write_of[d] = w
        live, seen = merge(self.visible[x], extra)
        state = (frozenset([d]), seen | live | {d})
        self.context_of[d] = state[1]
        self.held[x] = dict(w=w, d=d, state=state, acks={x}, no={}, yes=1)
        if self.variant == "show-at-once":
            self.visible[x] = merge(self.visible[x], state)
        for y in range(N):
            if y != x:
                self.net.append(("write", x, y, d, state))

    def put(self, x):
        if x == self.dead:
            return
        w = len(self.writes)
        self.writes[w] = [self.time, None, x]
        if self.held[x]:
            self.queue[x].append(w)
        else:
            self.allocate(x, w)

    def deliver(self, i):
        m = self.net.pop(i)
        if self.dead in m[1:3]:
            return
        if m[0] == "insist":
            _, x, y, d, state = m
            self.visible[y] = merge(self.visible[y], state)
            self.net.append(("yes", y, x, d, None))
        elif m[0] == "write":
            _, x, y, d, state = m
            own, held = self.visible[y], self.held[y] if self.variant in ("yield", "no-order") else None
            unseen = {v for v in own[0] if v not in state[1]} | (
                {held["d"]} if held and held["d"] not in state[1] else set()
            )
            if held and unseen == {held["d"]} and x < y and self.variant != "no-order":
                # Two coordinators would reject each other forever, so the one with the higher id retries.
                self.visible[y] = merge(own, state)
                self.held[y] = None
                self.retries += 1
                self.net.append(("yes", y, x, d, None))
                self.allocate(y, held["w"], held["state"])
                return
            if unseen and self.variant != "merge":
                self.net.append(("no", y, x, d, own))
                return
            self.visible[y] = merge(own, state)
            self.net.append(("yes", y, x, d, None))
        elif m[0] == "repair":
            self.repair(m)
        else:
            kind, y, x, d, theirs = m
            h = self.held[x]
            if not h or h["d"] != d:
                return
            if kind == "yes":
                h["acks"].add(y)
            else:
                h["no"][y] = theirs
            if len(h["acks"]) >= W:
                return self.done(x)
            self.refused(x)

    def refused(self, x):
        h = self.held[x]
        alone = self.dead is not None and bool(set(h["no"]) - {self.dead})
        if (
            len(h["no"]) > N - W
            or (self.variant == "retry-early" and h["no"])
            or (self.variant == "death-retries" and alone)
        ):
            self.retries += 1
            extra = h["state"]
            for t in h["no"].values():
                extra = merge(extra, t)
            self.allocate(x, h["w"], extra)
        elif self.variant == "death-insists" and alone:
            self.net += [("insist", x, y, h["d"], h["state"]) for y in h["no"]]

    def die(self, z):
        self.dead, self.held[z] = z, None
        for x in range(N):
            if self.held[x]:
                self.refused(x)

    def done(self, x):
        h = self.held[x]
        self.held[x] = None
        self.visible[x] = merge(self.visible[x], h["state"])
        self.writes[h["w"]][1] = self.time
        # Replicas that rejected the write eventually receive the merged state.
        for y in range(N):
            if y != x and y not in h["acks"]:
                self.net.append(("repair", x, y, h["d"], self.visible[x]))
        if self.queue[x]:
            self.allocate(x, self.queue[x].pop(0))

    def repair(self, m):
        _, x, y, d, state = m
        # Wait until the node's held write has finished.
        if self.held[y]:
            self.net.append(m)
            return
        self.visible[y] = merge(self.visible[y], state)

    def read(self, at=None):
        a, b = at or self.r.sample([x for x in range(N) if x != self.dead], 2)
        live, seen = merge(self.visible[a], self.visible[b])
        ws = {self.write_of[d] for d in live}
        for o in ws:
            for n in ws:
                if o != n and self.writes[o][1] is not None and self.writes[o][1] < self.writes[n][0]:
                    self.violations.append("false-sibling")
        overwritten = {
            self.write_of[d]
            for v in seen
            if self.writes[self.write_of[v]][1] is not None
            for d in self.context_of[v] & self.was_read
            if self.write_of[d] != self.write_of[v]
        }
        if ws & overwritten:
            self.violations.append("resurrected")
        self.was_read |= live
        for w, (_, done, _) in self.writes.items():
            if done is not None and not any(self.write_of[d] == w for d in seen):
                self.violations.append("lost")
        if self.writes and any(v[1] is not None for v in self.writes.values()) and not live:
            self.violations.append("lost")

    def run(self):
        for _ in range(self.r.randrange(10, 80)):
            self.time += 1
            c = self.r.random()
            if self.variant.startswith("death") and self.dead is None and self.r.random() < 0.04:
                self.die(self.r.randrange(N))
            if c < 0.15:
                self.put(self.r.randrange(N))
            elif c < 0.35:
                self.read()
            elif self.net:
                self.deliver(self.r.randrange(len(self.net)))
            if self.violations:
                return self.violations
        for _ in range(3000):
            if not self.net:
                break
            self.time += 1
            self.deliver(self.r.randrange(len(self.net)))
            if self.r.random() < 0.2:
                self.read()
            if self.violations:
                return self.violations
        if self.net or any(self.held) or any(v[1] is None and v[2] != self.dead for v in self.writes.values()):
            self.violations.append("stuck")
        return self.violations


if __name__ == "__main__":
    runs = int(sys.argv[1]) if len(sys.argv) > 1 else 2000
    names = list(VARIANTS) if len(sys.argv) < 3 or sys.argv[2] == "all" else [sys.argv[2]]
    seed0 = int(sys.argv[3]) if len(sys.argv) > 3 else 0
    for v in names:
        fails, kinds, first, retried, writes = 0, {}, None, 0, 0
        for i in range(runs):
            w = World(seed0 + i, v)
            violations = w.run()
            retried += w.retries
            writes += len(w.writes)
            if violations:
                fails += 1
                first = first if first is not None else seed0 + i
                for b in set(violations):
                    kinds[b] = kinds.get(b, 0) + 1
        print(
            f"{v:14s} schedules={runs} failing={fails} {kinds} first={first} retried {retried} of {writes}", flush=True
        )
