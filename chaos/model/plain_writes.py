#!/usr/bin/env python3
"""Plain writes without a round for contexts (PROTOCOL R13 (b)): a random-schedule model of one key, N=3, W=R=2.

The coordinator mints over what it sees itself, and keeps the write to itself ("held": durable, shown to nobody) until W copies are durable.
A replica with a live version that the write has not seen refuses it and says what it has; only when both others have refused, the
coordinator mints once more, over all of it. A write that is held is no reason to refuse another. Checked, as by the simulator (R13):
  pair   no quorum read ever shows two values of which one was acknowledged before the other, a plain write, was sent
  lost   every quorum read shows each acknowledged write or one that had seen it
  back   no read shows a value that was read, and overwritten by an acknowledged write, before (promise P5)
  stuck  all writes at living nodes end once no messages are lost any more
In the variants "death-..." a node dies at some step, and the others know it at once. No way on keeps all four (decision 0076).
usage: plain_writes.py [schedules] [variant|all] [seed0]
"""
import random, sys
VARIANTS = {
 "ok": "as said above",
 "show-at-once": "the coordinator shows its write as soon as it is durable there: R13 (b) as it stands",
 "merge": "replicas merge what has not seen theirs, instead of refusing it",
 "remint-early": "the coordinator mints again at the first refusal, whoever may have taken the write",
 "yield": "a held write is a reason, and of two coordinators the later node mints again: decision 0037 as proposed",
 "no-order": "two coordinators refuse one another whoever they are",
 "death-waits": "refused by the one replica that lives, the coordinator waits for the dead one",
 "death-mints": "it mints again, though the dead one may have taken the write and shown it",
 "death-insists": "it has the write merged as it is",
}
N, W = 3, 2

def merge(a, b):
    (va, ca), (vb, cb) = a, b
    return frozenset(v for v in va if v in vb or v not in cb) | frozenset(v for v in vb if v in va or v not in ca), ca | cb

class World:
    def __init__(s, seed, var):
        s.r, s.var = random.Random(seed), var
        s.shown = [(frozenset(), frozenset())] * N        # what readers see: live dots, context
        s.held = [None] * N                               # a write of this coordinator that is shown to nobody yet
        s.queue = [[] for _ in range(N)]                  # plain writes that wait behind it
        s.net, s.dot, s.time, s.bad = [], 0, 0, []
        s.writes = {}                                     # id -> [sent, acknowledged]
        s.of = {}                                         # dot -> write
        s.reminted = 0
        s.dead, s.saw, s.was_read = None, {}, set()       # a node; dot -> its context; dots that a reader was shown
    def mint(s, x, w, extra=(frozenset(), frozenset())):
        s.dot += 1; d = s.dot; s.of[d] = w
        live, seen = merge(s.shown[x], extra)
        state = (frozenset([d]), seen | live | {d})
        s.saw[d] = state[1]
        s.held[x] = dict(w=w, d=d, state=state, acks={x}, no={}, yes=1)
        if s.var == "show-at-once": s.shown[x] = merge(s.shown[x], state)
        for y in range(N):
            if y != x: s.net.append(("write", x, y, d, state))
    def put(s, x):
        if x == s.dead: return
        w = len(s.writes); s.writes[w] = [s.time, None, x]
        if s.held[x]: s.queue[x].append(w)
        else: s.mint(x, w)
    def deliver(s, i):
        m = s.net.pop(i)
        if s.dead in m[1:3]: return
        if m[0] == "insist":
            _, x, y, d, state = m
            s.shown[y] = merge(s.shown[y], state); s.net.append(("yes", y, x, d, None))
        elif m[0] == "write":
            _, x, y, d, state = m
            own, held = s.shown[y], s.held[y] if s.var in ("yield", "no-order") else None
            unseen = {v for v in own[0] if v not in state[1]} | ({held["d"]} if held and held["d"] not in state[1] else set())
            if held and unseen == {held["d"]} and x < y and s.var != "no-order":
                # Two coordinators would refuse one another for ever: the later node mints again, over what it takes.
                s.shown[y] = merge(own, state); s.held[y] = None; s.reminted += 1
                s.net.append(("yes", y, x, d, None))
                s.mint(y, held["w"], held["state"]); return
            if unseen and s.var != "merge":
                # A held write is told of, too: whoever mints next has seen it, or it loses.
                s.net.append(("no", y, x, d, own)); return
            s.shown[y] = merge(own, state)
            s.net.append(("yes", y, x, d, None))
        elif m[0] == "repair": s.repair(m)
        else:
            kind, y, x, d, theirs = m; h = s.held[x]
            if not h or h["d"] != d:
                return
            if kind == "yes": h["acks"].add(y)
            else: h["no"][y] = theirs
            if len(h["acks"]) >= W: return s.done(x)
            s.refused(x)
    def refused(s, x):
        h = s.held[x]
        alone = s.dead is not None and bool(set(h["no"]) - {s.dead})
        if len(h["no"]) > N - W or (s.var == "remint-early" and h["no"]) or (s.var == "death-mints" and alone):
            s.reminted += 1
            extra = h["state"]
            for t in h["no"].values(): extra = merge(extra, t)
            s.mint(x, h["w"], extra)
        elif s.var == "death-insists" and alone:
            s.net += [("insist", x, y, h["d"], h["state"]) for y in h["no"]]
    def die(s, z):
        s.dead, s.held[z] = z, None
        for x in range(N):
            if s.held[x]: s.refused(x)
    def done(s, x):
        h = s.held[x]; s.held[x] = None
        s.shown[x] = merge(s.shown[x], h["state"])
        s.writes[h["w"]][1] = s.time
        for y in range(N):                                # who has refused it gets the whole state in the end
            if y != x and y not in h["acks"]: s.net.append(("repair", x, y, h["d"], s.shown[x]))
        if s.queue[x]: s.mint(x, s.queue[x].pop(0))
    def repair(s, m):
        _, x, y, d, state = m
        if s.held[y]: s.net.append(m); return             # after the write that is held there has ended
        s.shown[y] = merge(s.shown[y], state)
    def read(s, at=None):
        a, b = at or s.r.sample([x for x in range(N) if x != s.dead], 2)
        live, seen = merge(s.shown[a], s.shown[b])
        ws = {s.of[d] for d in live}
        for o in ws:
            for n in ws:
                if o != n and s.writes[o][1] is not None and s.writes[o][1] < s.writes[n][0]: s.bad.append("pair")
        overwritten = {s.of[d] for v in seen if s.writes[s.of[v]][1] is not None for d in s.saw[v] & s.was_read if s.of[d] != s.of[v]}
        if ws & overwritten: s.bad.append("back")
        s.was_read |= live
        for w, (_, done, _) in s.writes.items():
            if done is not None and not any(s.of[d] == w for d in seen): s.bad.append("lost")
        if s.writes and any(v[1] is not None for v in s.writes.values()) and not live: s.bad.append("lost")
    def run(s):
        for _ in range(s.r.randrange(10, 80)):
            s.time += 1; c = s.r.random()
            if s.var.startswith("death") and s.dead is None and s.r.random() < .04: s.die(s.r.randrange(N))
            if c < .15: s.put(s.r.randrange(N))
            elif c < .35: s.read()
            elif s.net: s.deliver(s.r.randrange(len(s.net)))
            if s.bad: return s.bad
        for _ in range(3000):
            if not s.net: break
            s.time += 1; s.deliver(s.r.randrange(len(s.net)))
            if s.r.random() < .2: s.read()
            if s.bad: return s.bad
        if s.net or any(s.held) or any(v[1] is None and v[2] != s.dead for v in s.writes.values()): s.bad.append("stuck")
        return s.bad

if __name__ == "__main__":
    runs = int(sys.argv[1]) if len(sys.argv) > 1 else 2000
    names = list(VARIANTS) if len(sys.argv) < 3 or sys.argv[2] == "all" else [sys.argv[2]]
    seed0 = int(sys.argv[3]) if len(sys.argv) > 3 else 0
    for v in names:
        fails, kinds, first, again, writes = 0, {}, None, 0, 0
        for i in range(runs):
            w = World(seed0 + i, v); bad = w.run(); again += w.reminted; writes += len(w.writes)
            if bad:
                fails += 1; first = first if first is not None else seed0 + i
                for b in set(bad): kinds[b] = kinds.get(b, 0) + 1
        print(f"{v:14s} schedules={runs} failing={fails} {kinds} first={first} minted again {again} of {writes}", flush=True)
