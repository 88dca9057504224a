#!/usr/bin/env python3
"""Randomized model of partition clocks with actor GC (see docs/internals/actor-gc.md).

Usage: actor_gc.py SCHEDULES [FLAG,... | -] [FIRST_SEED] [OPTION=VALUE ...]

A dot set is an integer with one bit per dot. Epoch e owns bits e*K to (e+1)*K, and a watermark E is the set of all bits
below E*K. In the code, D maps the live dots of a key to write ids, C is its context, and X its residual context. The
oracle tracks only write ids and the writes that each client had seen.

Flags select protocol variants. For example, no-rotation, majority-owners, watermark-at-once, ignore-hints and no-fence
each break one rule. Options: N (replicas), steps, losses, epochs, stop (after this many failures) and trace=1.
"""

import random
import sys


class State:
    __slots__ = ("clock", "store", "key_of_dot", "history", "hints", "counters")

    def __init__(self):
        self.clock, self.store, self.key_of_dot, self.history, self.hints, self.counters = 0, {}, {}, {}, {}, {}

    def copy(self):
        t = State()
        t.clock, t.store, t.key_of_dot, t.history, t.hints, t.counters = (
            self.clock,
            dict(self.store),
            dict(self.key_of_dot),
            dict(self.history),
            dict(self.hints),
            dict(self.counters),
        )
        return t


def dots(D):
    m = 0
    for d in D:
        m |= 1 << d
    return m


def merge(D1, C1, D2, C2):
    D = {d: v for d, v in D1.items() if d in D2 or not C2 >> d & 1}
    D.update({d: v for d, v in D2.items() if d in D1 or not C1 >> d & 1})
    return D, C1 | C2


def bits(m):
    while m:
        b = m & -m
        yield b.bit_length() - 1
        m ^= b


class Node:
    def __init__(self, nid):
        self.id, self.disk, self.proc, self.complete = nid, 0, 0, True
        self.pending, self.durable_state, self.log, self.pulled, self.known = State(), State(), [], set(), {}
        self.started_empty = False
        self.actor = self.actor_epoch = 0
        # The newest and the oldest layout version that are live on this node.
        self.version = self.oldest = 0
        # Writes that may still send hints, pending read repairs, and updates that wait for the disk.
        self.open, self.repairs, self.wait = [], [], []
        self.collection, self.backup, self.new, self.lost_at_version, self.pushed = None, None, False, -1, set()


class World:
    def __init__(self, seed, flags, options):
        self.r, self.flags, self.options = random.Random(seed), flags, options
        self.N = options.get("N", 3)
        self.W = self.R = self.N // 2 + 1
        self.K = 1 << 20
        r = self.r
        self.steps = r.randrange(60, options.get("steps", 500))
        self.K = self.steps + 70
        self.FULL = (1 << self.K) - 1
        names = "ABCDEFGHIJKLMNOPQ"
        self.nodes = {n: Node(n) for n in names[: self.N + 2 + 3]}
        ids = list(self.nodes)
        self.primaries, self.fallbacks, self.spare = ids[: self.N], ids[self.N : self.N + 2], ids[self.N + 2 :]
        self.actors = 0
        self.next_bit = {}
        for n in self.nodes.values():
            self.rotate_actor(n)
        self.versions = [dict(epoch=0, primaries=list(self.primaries), new=None, out=None)]
        # Trackers by node: [acknowledged, sync acknowledged, closed].
        self.trackers = {}
        # The oldest version that is live anywhere.
        self.ended = 0
        self.keys = ["x", "y"] if r.random() < 0.8 else ["x", "y", "z", "u"]
        self.gone, self.net, self.sessions, self.contexts, self.violations, self.hint_id = set(), [], [], [], [], 0
        self.write_id, self.past, self.write_key, self.is_delete, self.need = 0, [0], [None], [False], [None]
        # Writes whose effect may have been lost to corruption.
        self.maybe_forgotten = {k: 0 for k in self.keys}
        self.acks, self.sloppy_acks, self.newer, self.done, self.sloppy_done, self.abandoned, self.coord = (
            {},
            {},
            {},
            set(),
            set(),
            set(),
            {},
        )
        self.context_lost = self.maybe_lost = self.alarms = 0
        self.losses = self.collections = 0
        self.disk_at_close = {}
        self.max_loss = options.get("losses", r.choice([0, 1, 3, 8]))
        self.p_reach = r.choice([0.9, 0.6, 0.3, 0.1])
        self.trace = options.get("trace")

    def log_event(self, *a):
        if self.trace:
            print("   ", *a)

    # Dot sets
    def below_epoch(self, e):
        return (1 << e * self.K) - 1

    def watermark(self, c):
        e = 0
        while c & self.FULL == self.FULL:
            c >>= self.K
            e += 1
        return e

    def strip(self, C, clock):
        X = C & ~clock
        if X and self.versions[-1]["epoch"]:
            f, g = self.watermark(C), self.watermark(clock)
            # A higher watermark is kept whole.
            if f > g:
                X |= self.below_epoch(f) & ~self.below_epoch(g)
        return X

    def filled(self, st, k, clock=None):
        D, X = st.store.get(k, ({}, 0))
        return dict(D), (st.clock if clock is None else clock) | X | dots(D)

    def keep(self, st, k, D, C):
        X = self.strip(C, st.clock)
        # Special case for a delete that has a residual context.
        if X and not D and "delete-forgets-dot" not in self.flags:
            X |= C & ~self.below_epoch(self.watermark(C))
        if D or X:
            st.store[k] = (D, X)
        else:
            st.store.pop(k, None)

    def learn(self, st, m):
        st.clock |= m
        for k in list(st.store):
            D, X = st.store[k]
            if X:
                if X & ~st.clock == 0:
                    X = 0
                if D or X:
                    st.store[k] = (D, X)
                else:
                    del st.store[k]

    def play(self, st, r):
        """Applies a log record to a state."""
        if r[0] == "obj":
            _, k, D, C, ds, history, allocate = r
            self.learn(st, ds)
            for d in bits(ds & ~self.below_epoch(self.watermark(ds))):
                st.key_of_dot[d] = k
            self.keep(st, k, D, C)
            st.history[k] = st.history.get(k, 0) | history
            if allocate:
                st.counters[allocate[0]] = allocate[1]
        elif r[0] == "join":
            self.learn(st, r[1])
            for k, h in r[2].items():
                st.history[k] = st.history.get(k, 0) | h
        elif r[0] == "hint":
            st.hints.update(r[1])
        elif r[0] == "unhint":
            st.hints.pop(r[1], None)
        elif r[0] == "reset":
            self.reset(st)

    def reset(self, st):
        """Applies the clock-reset rule: each version covers only itself."""
        st.clock = 0
        for k in self.keys:
            h = st.history.get(k, 0)
            live = dots({w: 0 for w in st.store.get(k, ({}, 0))[0].values()})
            # The replica forgets which writes the live versions superseded.
            self.maybe_forgotten[k] |= h & ~live
            st.history[k] = live
            self.context_lost |= live
            if "reset-keeps-residuals" not in self.flags and k in st.store:
                D, X = st.store[k]
                if D:
                    st.store[k] = (D, 0)
                else:
                    del st.store[k]
        st.key_of_dot = {}

    def append(self, n, rec, cb=None):
        self.play(n.pending, rec)
        n.log.append((rec, cb))

    # Actors
    def rotate_actor(self, n, epoch=0):
        self.actors += 1
        n.actor, n.actor_epoch = self.actors, epoch

    def allocate(self, n):
        b = self.next_bit.get(n.actor_epoch, 0)
        self.next_bit[n.actor_epoch] = b + 1
        return n.actor_epoch * self.K + b

    # Layouts
    def members(self):
        m = set(self.primaries) | set(self.fallbacks)
        for v in self.versions[self.ended :]:
            if v["new"]:
                m.add(v["new"])
        return m

    def owners(self, a, b):
        """Returns the owners in layout versions a to b."""
        o = []
        for v in self.versions[a : b + 1]:
            o += [p for p in v["primaries"] if p not in o]
        return o

    def targets(self, n):
        return self.owners(n.oldest, n.version)

    def is_owner(self, n):
        return n.id in self.owners(n.oldest, n.version)

    def track(self, n):
        return self.trackers.setdefault(n.id, [0, 0, 0])

    def settled(self):
        return min(self.track(self.nodes[m])[0] for m in self.members())

    def propose(self, is_gc=None):
        if self.ended != len(self.versions) - 1:
            return
        v = self.versions[-1]
        if is_gc is None:
            is_gc = self.r.random() < 0.6
        if is_gc:
            if v["epoch"] >= self.options.get("epochs", 6):
                return
            self.versions.append(dict(epoch=v["epoch"] + 1, primaries=list(v["primaries"]), new=None, out=None))
            self.log_event("propose GC", len(self.versions) - 1)
        else:
            if not all(self.nodes[p].complete for p in self.primaries) or not self.spare:
                return
            new, out = self.r.choice(self.spare), self.r.choice(self.primaries)
            self.spare.remove(new)
            self.versions.append(
                dict(epoch=v["epoch"], primaries=[p for p in v["primaries"] if p != out] + [new], new=new, out=out)
            )
            D = self.nodes[new]
            D.complete, D.pulled, D.log, D.wait, D.open, D.repairs = False, set(), [], [], [], []
            D.version = len(self.versions) - 1
            D.oldest = self.ended
            if "away-keeps-clock" not in self.flags:
                self.reset(D.durable_state)
            D.pending = D.durable_state.copy()
            D.started_empty = not D.durable_state.store
            D.disk += 1
            self.rotate_actor(D, self.versions[-1]["epoch"])
            D.lost_at_version = -1
            self.disk_at_close[new] = D.disk
            self.trackers[new] = [0, 0, 0]
            self.log_event("propose move", len(self.versions) - 1, out, "->", new)
        self.gossip(self.nodes[self.r.choice(self.primaries)])

    def gossip(self, n):
        """Updates a node with the newest and the oldest live layout version."""
        if n.id in self.gone or n.id in self.spare:
            return
        # A majority may not know the newest version yet.
        if n.new and "asks-majority" in self.flags:
            ms = sorted(self.members() - {n.id})
            ms = self.r.sample(ms, min(len(ms), (len(ms) + 1) // 2 + 1))
            n.version = max(self.nodes[m].version for m in ms)
            n.oldest = max(self.nodes[m].oldest for m in ms)
            n.new = False
            if n.actor_epoch < self.versions[n.version]["epoch"]:
                self.rotate_actor(n, self.versions[n.version]["epoch"])
            self.log_event(n.id, "reopened at version", n.version)
            return
        n.version, n.oldest = len(self.versions) - 1, max(n.oldest, self.ended)
        if (
            n.actor_epoch < self.versions[n.version]["epoch"]
            and self.track(n)[0] >= n.version
            and "no-rotation" not in self.flags
        ):
            self.flush(n, True)
            self.rotate_actor(n, self.versions[n.version]["epoch"])
        # The node has just reopened after losing its disk.
        if n.new:
            n.new = False
            if n.actor_epoch < self.versions[n.version]["epoch"]:
                self.rotate_actor(n, self.versions[n.version]["epoch"])

    def layout(self, n=None):
        """Advances one tracker of one node."""
        n = n or self.nodes[self.r.choice(sorted(self.members()))]
        if n.id not in self.members():
            return
        trackers, v = self.track(n), n.version
        if trackers[0] < v:
            for w in [
                w
                for w in self.coord
                if self.coord[w][:2] == (n.id, n.proc)
                and self.coord[w][2] < v
                and w not in self.done
                and w not in self.sloppy_done
            ]:
                self.abandoned.add(w)
                n.open = [o for o in n.open if o[0] != w]
            # Earlier reads finish before the acknowledgement.
            for rep in n.repairs[:]:
                self.send_repair(n, rep)
            if n.actor_epoch < self.versions[v]["epoch"] and "no-rotation" not in self.flags:
                self.flush(n, True)
                self.rotate_actor(n, self.versions[v]["epoch"])
                self.sessions = [x for x in self.sessions if n.id not in (x["p"], x["q"])]
            trackers[0] = v
            self.log_event(n.id, "acknowledges", v)
            return
        if trackers[1] < v and self.settled() >= v:
            new = self.versions[v]["new"]
            if new and not self.nodes[new].complete:
                return
            trackers[1] = v
            if all(self.track(self.nodes[m])[1] >= v for m in self.members()):
                self.end(v)
            return
        self.close(n)

    def end(self, v):
        self.ended = v
        V = self.versions[v]
        self.primaries = list(V["primaries"])
        self.log_event("ended before", v)
        if V["out"]:
            o = self.nodes[V["out"]]
            self.gone.add(o.id)
            o.proc += 1
            o.log, o.open, o.repairs, o.wait = [], [], [], []
            self.sessions = [x for x in self.sessions if o.id not in (x["p"], x["q"])]
            # The node may rejoin later with its old disk.
            if self.r.random() < 0.5 and "no-return" not in self.flags:
                self.gone.discard(o.id)
                self.spare.append(o.id)
                o.disk += 1

    def gc_version(self, n):
        """Returns the version that started the node's newest epoch, and that epoch."""
        e = self.versions[n.version]["epoch"]
        return next(i for i, v in enumerate(self.versions) if v["epoch"] == e), e

    def close(self, n):
        """Closes the GC version once the node's earlier operations and hints are finished."""
        v, e = self.gc_version(n)
        trackers = self.track(n)
        if not e or trackers[2] >= v:
            return

        if self.settled() < v or (n.lost_at_version >= v and "closed-by-new-disk" not in self.flags):
            return
        if "settled-only" not in self.flags and n.oldest < v:
            return
        if "ignore-appends" not in self.flags:
            while n.wait:
                self.work(n)
            self.flush(n, True)
        if "ignore-open-writes" not in self.flags:
            n.open = []
        if "ignore-hints" not in self.flags and (n.durable_state.hints or n.pending.hints):
            return
        trackers[2] = v
        self.disk_at_close[n.id] = n.disk
        self.log_event(n.id, "closed", v)

    def all_closed(self, v):
        return all(self.track(self.nodes[m])[2] >= v for m in self.members())

    # Actor GC
    def collect(self, p=None):
        """Runs one step of an owner's clock comparison, and logs the watermark after the last step."""
        P = self.nodes[p or self.r.choice(self.primaries)]
        v, e = self.gc_version(P)
        if (
            P.complete
            and self.is_owner(P)
            and "adopt-newest-only" not in self.flags
            and "no-adoption" not in self.flags
        ):
            q = self.nodes[self.r.choice([q for q in self.targets(P) if q != P.id])]
            f = self.watermark(q.durable_state.clock)
            if q.complete and f > self.watermark(P.pending.clock):
                return self.adopt_watermark(P, q, f)
        if not e or not P.complete or not self.is_owner(P) or self.watermark(P.durable_state.clock) >= e:
            return
        if not self.all_closed(v):
            return
        c = P.collection
        me = (P.actor, P.proc, P.durable_state.clock & self.below_epoch(e))
        if (
            not c
            or c["e"] != e
            or c["me"] != me
            or (c["rev"] != (P.version, P.oldest) and "collect-over-layout" not in self.flags)
        ):
            own = list(self.versions[P.oldest]["primaries"]) if "collect-old-owners" in self.flags else self.targets(P)
            own = [q for q in own if q != P.id]
            if "majority-owners" in self.flags:
                own = self.r.sample(own, max(1, self.W - 1))
            c = P.collection = dict(
                e=e, me=me, rev=(P.version, P.oldest), own=own, observations={}, todo=list(own), round=1
            )
        if c["todo"]:
            q = c["todo"].pop(self.r.randrange(len(c["todo"])))
            Q = self.nodes[q]
            who = (Q.actor, 0 if "other-process" in self.flags else Q.proc)
            if "other-actor" in self.flags:
                who = 0
            if self.watermark(Q.durable_state.clock) >= e and Q.complete and "no-adoption" not in self.flags:
                return self.adopt_watermark(P, Q, e)
            kept = "lost-since-closed" in self.flags or all(
                self.disk_at_close.get(m) == self.nodes[m].disk for m in (q, P.id)
            )
            ok = (
                kept
                and (Q.complete or "collect-filling" in self.flags)
                and (Q.durable_state.clock ^ P.durable_state.clock) & self.below_epoch(e) == 0
            )
            if "residuals-block" in self.flags:
                ok = ok and not any(
                    X & self.below_epoch(e) & ~Q.durable_state.clock and self.watermark(X | Q.durable_state.clock) < e
                    for _, X in Q.durable_state.store.values()
                )
            if not ok or c["observations"].get(q, who) != who:
                P.collection = None
                return
            c["observations"][q] = who
            if not c["todo"] and c["round"] == 1 and "single-collect" not in self.flags:
                c["round"], c["todo"] = 2, list(c["own"])
            return
        if "ignore-residuals" not in self.flags and self.push(P, e):
            P.collection = None
            return
        self.collections += 1
        self.log_event(P.id, "collects", e, "by comparison")
        P.collection = None
        self.append(P, ("join", self.below_epoch(e), {}))

    def push(self, P, e):
        """Sends keys with old residual contexts to all owners. Returns whether any was sent."""
        pushed = False
        for p in self.targets(P) if "push-all" in self.flags else [P.id]:
            n = self.nodes[p]
            for k, (D, X) in list(n.durable_state.store.items()):
                if not X & self.below_epoch(e) or (e, k, X) in n.pushed:
                    continue
                # Push regardless of the peers' clocks, because a watermark there hides the difference.
                n.pushed.add((e, k, X))
                _, C = self.filled(n.durable_state, k)
                for q in self.targets(P):
                    Q = self.nodes[q]
                    if q != p:
                        pushed = True
                        self.apply(Q, (k, D, C, 0, n.durable_state.history.get(k, 0), None))
        return pushed

    def adopt_watermark(self, P, Q, e):
        """Adopts the watermark of another complete owner."""
        if "ignore-residuals" not in self.flags and self.push(P, e):
            return
        self.collections += 1
        self.log_event(P.id, "collects", e, "adopted from", Q.id)
        P.collection = None
        self.append(P, ("join", self.below_epoch(e), {}))

    # Writes
    def put(self, at=None, k=None, deleted=None, blind=False):
        r = self.r
        k, deleted = k or r.choice(self.keys), r.random() < 0.3 if deleted is None else deleted
        cs = [c for c in self.contexts[-40:] if c[0] == k]
        ctx = r.choice(cs[-6:]) if cs and r.random() < 0.6 and not at else None
        ups = [p for p in self.primaries if r.random() < self.p_reach and self.may_allocate(self.nodes[p])]
        ups = [p for p in ups if self.nodes[p].complete] or ups
        fs = [f for f in self.fallbacks if self.may_allocate(self.nodes[f])]
        if at:
            ups = [at.id]
        if not ups and not fs:
            return
        n = self.nodes[r.choice(ups or fs)]
        self.write_id += 1
        w = self.write_id
        if ups:
            D, C = self.filled(n.pending, k)
            history = n.pending.history.get(k, 0)
        else:
            D, C, history = {}, 0, 0
            for _, m in n.pending.hints.values():
                if m[0] == k:
                    (D, C), history = merge(D, C, m[1], m[2]), history | m[4]
        # The client sends an empty context.
        if blind:
            ctx = (k, 0, 0)
        cov, past = (ctx[1], ctx[2]) if ctx else (C, history)
        D = {d: v for d, v in D.items() if not cov >> d & 1}
        full = C | cov
        dot = self.allocate(n)
        if not deleted:
            D[dot] = w
        full |= 1 << dot
        history |= past | 1 << w
        self.past.append(past)
        self.write_key.append(k)
        self.is_delete.append(deleted)
        self.need.append([self.versions[v]["primaries"] for v in range(n.oldest, n.version + 1)])
        self.acks[w], self.sloppy_acks[w], self.newer[w], self.coord[w] = set(), set(), {}, (n.id, n.proc, n.version)
        msg = (k, D, full, 1 << dot, history, w)
        tok = (k, cov | 1 << dot, past | 1 << w)
        self.log_event(
            "put",
            w,
            k,
            "del" if deleted else "",
            "at",
            n.id,
            "dot",
            (dot // self.K, dot % self.K),
            "past",
            list(bits(past)),
            "D",
            sorted(D.values()),
        )

        def durable():
            self.contexts.append(tok)
            if ups:
                self.ack(w, n)
                self.send_all(n, msg)

        if ups:
            self.append(n, ("obj", k, D, full, 1 << dot, history, None), durable)
        else:
            self.hint(n, self.targets(n), msg, durable)

    def may_allocate(self, n):
        return not n.new or "new-allocates" in self.flags

    def hint(self, f, ts, msg, cb=None):
        hs = {}
        for t in ts:
            self.hint_id += 1
            hs[self.hint_id] = (t, msg)
        self.append(f, ("hint", hs), lambda: (self.ack(msg[5], f, False), cb and cb()))

    def send(self, n, t, m, cb=None, hint_for=None, version=None):
        self.net.append((n.version if version is None else version, t, m, cb, hint_for))

    def send_all(self, n, msg):
        missing = []
        for t in self.targets(n):
            if t == n.id:
                continue
            x = self.r.random()
            if x < 0.5:
                self.send(n, t, msg)
            elif x < 0.8:
                self.send(n, self.r.choice(self.fallbacks), msg, None, [t])
            if self.r.random() < 0.1:
                self.send(n, t, msg)
            if x >= 0.4:
                missing.append(t)
        if missing and self.r.random() < 0.5:
            n.open.append((msg[5], msg, missing))

    def send_hint(self):
        """Sends a hint for an open write, which may already be acknowledged."""
        n = self.nodes[self.r.choice(self.primaries)]
        if not n.open:
            return
        i = self.r.randrange(len(n.open))
        w, msg, missing = n.open[i]
        self.send(n, self.r.choice(self.fallbacks), msg, None, [self.r.choice(missing)])
        if self.r.random() < 0.4:
            n.open.pop(i)

    def ack(self, w, n, primary=True):
        if w is None or w in self.abandoned:
            return
        c = self.coord[w]
        if self.nodes[c[0]].proc != c[1]:
            return
        self.sloppy_acks[w].add((n.id, n.disk))
        if len({i for i, _ in self.sloppy_acks[w]}) >= self.W:
            self.sloppy_done.add(w)
        if primary:
            self.acks[w].add((n.id, n.disk))
            for i, d in n.known.items():
                self.newer[w][i] = max(d, self.newer[w].get(i, 0))
            self.acks[w] = {(i, d) for i, d in self.acks[w] if d >= self.newer[w].get(i, 0)}
        got = {i for i, _ in self.acks[w]}
        if all(len(got & set(v)) >= self.W for v in self.need[w]):
            self.done.add(w)

    def apply(self, n, msg, cb=None):
        k, D2, C2, ds, history, w = msg
        D1, C1 = self.filled(n.pending, k)
        X = n.pending.store.get(k, ({}, 0))[1]
        # Special case for a delete that has a residual context.
        if (
            not n.complete
            and not D1
            and self.watermark(X) < self.watermark(C2)
            and not X & ~C2
            and dots(D2) & self.below_epoch(self.watermark(C2))
        ):
            C1 = n.pending.clock
        D, C = merge(D1, C1, D2, C2)
        self.append(n, ("obj", k, D, C, ds | dots(D2) | dots(D1), history, None), lambda: (self.ack(w, n), cb and cb()))

    def work(self, n=None):
        n = n or self.nodes[self.r.choice(self.primaries)]
        if n.wait:
            self.apply(n, *n.wait.pop(self.r.randrange(len(n.wait))))

    # Reads
    def get(self):
        k = self.r.choice(self.keys)
        n = self.nodes[self.r.choice(self.primaries)]
        D, C = self.filled(n.durable_state, k)
        self.contexts.append((k, C, n.durable_state.history.get(k, 0)))

    def quorum_get(self):
        ok = [p for p in self.primaries if self.nodes[p].complete]
        if len(ok) < self.R:
            return
        k = self.r.choice(self.keys)
        D, C, U = {}, 0, 0
        asked = self.r.sample(ok, self.R)
        for p in asked:
            st = self.nodes[p].durable_state
            (D, C), U = merge(D, C, *self.filled(st, k)), U | st.history.get(k, 0)
        self.check_key(k, D, U, {w for w in self.done if self.write_key[w] == k and self.alive(self.acks[w])}, "read")
        self.contexts.append((k, C, U))
        if self.r.random() < 0.3:
            n = self.nodes[self.r.choice(self.primaries)]
            n.repairs.append((n.version, self.r.choice(self.primaries), (k, D, C, 0, U, None)))

    def send_repair(self, n, rep):
        n.repairs.remove(rep)
        version, t, m = rep
        self.send(n, t, m, None, None, None if "repair-newest" in self.flags else version)

    def repair(self):
        n = self.nodes[self.r.choice(self.primaries)]
        if n.repairs:
            self.send_repair(n, self.r.choice(n.repairs))

    def alive(self, copies):
        return sum(i in self.gone or self.nodes[i].disk != d for i, d in copies) <= self.W - 1

    def check_key(self, k, D, U, must, where):
        """Checks the live versions D of key k against the known writes U and the required writes `must`."""
        m, req = self.maybe_forgotten[k] & ~U, 0
        for w in must:
            req |= 1 << w
        # An unacknowledged write whose only copy was lost may or may not survive.
        maybe_lost = self.maybe_lost & ~req
        lo = hi = 0
        for w in bits(U & ~maybe_lost & ~(self.context_lost & ~req)):
            lo |= self.past[w]
        for w in bits(U | m):
            hi |= self.past[w]
        have = dots({w: 0 for w in D.values()})
        want = may = 0
        for w in bits(U & ~maybe_lost & ~have & ~lo):
            if self.is_delete[w]:
                continue
            if not hi >> w & 1:
                want |= 1 << w
                continue
            # If only such writes superseded it, one of them must be present instead.
            by = [x for x in bits(U | m) if self.past[x] >> w & 1]
            ok = lambda x: (
                have >> x & 1
                or self.is_delete[x]
                or lo >> x & 1
                or any(ok(y) for y in bits(U | m) if self.past[y] >> x & 1)
            )
            if not any(ok(x) for x in by):
                self.violations.append(f"{where}:vanished{'-acked' if req >> w & 1 else ''} {k} {w} with {by}")
        for w in bits((U | m) & ~lo):
            if not self.is_delete[w]:
                may |= 1 << w
        un = [w for w in must if not (U | hi) >> w & 1]
        if un:
            self.violations.append(f"{where}:unknown-acked {k} {un}")
        if want:
            self.violations.append(f"{where}:lost{'-acked' if want & req else ''} {k} {list(bits(want))}")
        if have & ~may:
            self.violations.append(f"{where}:resurrected {k} {list(bits(have & ~may))}")

    # Network and log
    def flush(self, n=None, all_=False):
        n = n or self.nodes[self.r.choice(self.primaries + self.fallbacks)]
        if not n.log:
            return
        m = len(n.log) if all_ else self.r.randint(0, len(n.log))
        batch, n.log = n.log[:m], n.log[m:]
        for rec, _ in batch:
            self.play(n.durable_state, rec)
        for _, cb in batch:
            cb and cb()

    def deliver(self, i=None):
        if not self.net:
            return
        i = self.r.randrange(len(self.net)) if i is None else i
        version, t, m, cb, hf = self.net[i]
        if self.r.random() < 0.85:
            self.net.pop(i)
        T = self.nodes[t]
        if t in self.gone or t in self.spare:
            return
        if T.new and "new-accepts" not in self.flags:
            return
        if version < T.oldest and "no-fence" not in self.flags:
            return
        # Reject unknown dots from an epoch that this node has closed.
        if "dot-fence" in self.flags:
            v, e = self.gc_version(T)
            if e and self.track(T)[2] >= v and m[3] & self.below_epoch(e) & ~T.pending.clock:
                return
        if hf:
            if not self.is_owner(T):
                self.hint(T, hf, m)
            return
        if not self.is_owner(T):
            return
        if self.r.random() < 0.25:
            T.wait.append((m, cb))
        else:
            self.apply(T, m, cb)

    def drain(self, f=None):
        f = f or self.nodes[self.r.choice(self.fallbacks)]
        for i in sorted(f.durable_state.hints):
            if self.r.random() < 0.6 and i in f.pending.hints:
                self.drain_one(f, i)

    def drain_one(self, f, i):
        t, m = f.durable_state.hints[i]
        own = self.versions[f.version]["primaries"]
        ts = [t] if t in own else list(own)
        left, pr, dk = set(ts), f.proc, f.disk
        for t in ts:

            def acked(t=t):
                left.discard(t)
                if not left and f.proc == pr and f.disk == dk and i in f.pending.hints:
                    self.append(f, ("unhint", i))

            x = self.r.random()
            if x < 0.9:
                self.send(f, t, m, acked)
            if x < 0.5:
                self.deliver(len(self.net) - 1)

    # Faults
    def crash(self, n=None):
        n = n or self.nodes[self.r.choice(self.primaries + self.fallbacks)]
        for rec, _ in n.log[: self.r.randint(0, len(n.log))]:
            self.play(n.durable_state, rec)
        n.log, n.proc, n.open, n.repairs, n.wait, n.collection = [], n.proc + 1, [], [], [], None
        if self.r.random() < 0.3:
            self.rotate_actor(
                n,
                self.versions[n.version]["epoch"]
                if n.actor_epoch >= self.versions[n.version]["epoch"] or self.track(n)[0] >= n.version
                else n.actor_epoch,
            )
        for d in list(n.durable_state.key_of_dot):
            if self.r.random() < 0.3:
                del n.durable_state.key_of_dot[d]
        n.pending = n.durable_state.copy()
        for x in self.sessions:
            # A response in flight survives the crash of its sender.
            if x["q"] == n.id and x["buf"] and self.r.random() < 0.5:
                self.nodes[x["p"]].wait.append((x["buf"], None))
        self.sessions = [x for x in self.sessions if n.id not in (x["p"], x["q"])]
        self.log_event("crash", n.id)

    def may_lose(self):
        return self.losses < self.max_loss and all(
            self.nodes[p].complete for p in self.owners(self.ended, len(self.versions) - 1)
        )

    def lose(self, n):
        self.losses += 1
        n.log = []
        self.crash(n)
        n.disk += 1
        mine = rest = 0
        for o in self.nodes.values():
            h = 0
            for x in o.durable_state.history.values():
                h |= x
            for _, x in o.durable_state.hints.values():
                h |= x[4]
            if o is n:
                mine = h
            else:
                rest |= h
        self.maybe_lost |= mine & ~rest
        v, e = self.gc_version(n)
        # The node may close only later versions.
        n.lost_at_version = len(self.versions) - 1
        if n.id in self.primaries:
            n.complete, n.pulled = False, set()

    def reopen(self, n, version=0):
        """Restarts a node that knows only an old layout version."""
        n.new = True
        n.version = n.oldest = version
        self.rotate_actor(n, self.versions[version]["epoch"])
        if "new-knows" in self.flags:
            self.gossip(n)

    def wipe(self, n=None):
        if not self.may_lose():
            return
        n = n or self.nodes[self.r.choice(self.primaries + self.fallbacks)]
        self.lose(n)
        n.pending, n.durable_state, n.started_empty = State(), State(), True
        self.reopen(n)
        self.log_event("wipe", n.id)

    def corrupt(self):
        if not self.may_lose():
            return
        n = self.nodes[self.r.choice(self.primaries)]
        self.lose(n)
        st = n.durable_state
        for k in [k for k in self.keys if self.r.random() < 0.5]:
            st.store.pop(k, None)
            st.history[k] = 0
        self.reset(st)
        self.rotate_actor(n, self.versions[n.version]["epoch"])
        n.pending = st.copy()
        n.started_empty = False
        self.log_event("corrupt", n.id, st.store)

    def snapshot(self):
        n = self.nodes[self.r.choice(self.primaries)]
        if n.complete:
            n.backup = (n.durable_state.copy(), n.version, n.id in self.primaries)

    def restore(self):
        if not self.may_lose():
            return
        n = self.nodes[self.r.choice(self.primaries)]
        if not n.backup:
            return
        self.lose(n)
        st, version, _ = n.backup
        n.durable_state = st.copy()
        n.started_empty = False
        e = self.versions[-1]["epoch"]
        # Restore fence: a backup from an older epoch resets its clock.
        void = self.versions[version]["epoch"] < e
        if "reset-by-watermark" in self.flags:
            void = self.watermark(n.durable_state.clock) < e
        if void and "away-keeps-clock" not in self.flags:
            self.reset(n.durable_state)
        n.pending = n.durable_state.copy()
        self.reopen(n, version)
        self.log_event("restore", n.id, "clock reset" if void else "clock kept", n.durable_state.store)

    # Anti-entropy
    def start_session(self, p=None, q=None, full=None):
        ts = [m for m in self.owners(self.ended, len(self.versions) - 1)]
        p, q = p or self.r.choice(ts), q or self.r.choice(ts)
        if p == q:
            return
        P, Q = self.nodes[p], self.nodes[q]
        if P.new or Q.new or not self.is_owner(P) or not self.is_owner(Q):
            return
        # A complete replica does not pull from a bootstrapping one.
        if P.complete and not Q.complete:
            return
        V = self.versions[-1]
        if not P.complete and p == V["new"] and self.settled() < len(self.versions) - 1:
            return
        qc = Q.durable_state.clock
        fq = self.watermark(qc)
        # The missing dots above the watermark.
        miss = qc & ~P.pending.clock & ~self.below_epoch(fq)
        full = bool(full) or ("random-listings" in self.flags and self.r.random() < 0.2)
        rest = not P.complete and P.started_empty and P.pulled and Q.complete
        if not Q.complete:
            P.started_empty = False
        full = (
            (full and not rest)
            or (not P.complete and not rest)
            or any(d not in Q.durable_state.key_of_dot for d in bits(miss))
        )
        # Data-hash rule: equal clocks with different data cause a full sync without the absent-key rule.
        data = False
        if (
            P.complete
            and Q.complete
            and P.durable_state.clock == qc
            and not P.log
            and "no-data-check" not in self.flags
        ):
            a, b = [{k: frozenset(D) for k, (D, X) in n.durable_state.store.items()} for n in (P, Q)]
            if a != b and not any(X for n in (P, Q) for _, X in n.durable_state.store.values()):
                data = full = True
                self.alarms += 1
                self.log_event("data differ", p, q)
            # The implementation does this at the second comparison.
            elif a != b and "list-residuals" in self.flags:
                data = full = True
        todo = {}
        if full:
            todo = {k: 0 for k in Q.durable_state.store}
        else:
            for d in bits(miss):
                k = Q.durable_state.key_of_dot[d]
                todo[k] = todo.get(k, 0) | 1 << d
        if not P.complete:
            Q.known[p] = P.disk
        x = dict(
            p=p,
            q=q,
            qc=qc,
            history=dict(Q.durable_state.history),
            todo=todo,
            full=full,
            rest=rest,
            miss=miss,
            complete=Q.complete,
            seen=set(todo),
            buf=None,
            fq=fq,
            data=data,
        )
        if not P.complete and "watermark-at-once" in self.flags:
            self.append(P, ("join", self.below_epoch(fq), {}))
        self.sessions.append(x)
        return x

    def step(self, x=None):
        """Transfers one object of a session, or appends its join record."""
        if not self.sessions:
            return
        x = x or self.r.choice(self.sessions)
        P, Q = self.nodes[x["p"]], self.nodes[x["q"]]
        if x["buf"]:
            self.apply(P, x["buf"])
            x["buf"] = None
            return
        if x["todo"]:
            k = self.r.choice(sorted(x["todo"]))
            ds = x["todo"].pop(k)
            D, C = self.filled(Q.durable_state, k)
            x["buf"] = (k, D, C, ds, Q.durable_state.history.get(k, 0), None)
            return
        if x["full"] and not x["data"]:
            for k in set(P.pending.store) - x["seen"]:
                D, C = self.filled(Q.durable_state, k)
                self.apply(P, (k, D, C, 0, Q.durable_state.history.get(k, 0), None))
        c = x["qc"]
        fp = self.watermark(P.pending.clock)
        # Decide whether the join record includes the source's watermark.
        if x["fq"] > fp:
            take = (
                x["full"]
                or (P.complete and "join-adoption" in self.flags)
                or (x["rest"] and "dots-without-watermark" not in self.flags)
            )
            if not take:
                c &= ~self.below_epoch(x["fq"])
        self.append(P, ("join", c, x["history"]))
        for d in bits(x["miss"]):
            if d in Q.durable_state.key_of_dot:
                P.pending.key_of_dot[d] = Q.durable_state.key_of_dot[d]
        self.sessions.remove(x)
        if (x["full"] or x["rest"]) and not P.complete:
            disk, proc = P.disk, P.proc

            def synced():
                if (P.disk, P.proc) != (disk, proc):
                    return
                P.pulled.add((x["q"], x["complete"]))
                others = set(self.versions[self.ended]["primaries"]) - {P.id}
                if len({q for q, complete in P.pulled if complete and q in others}) >= (
                    1 if "one-source" in self.flags else self.N - self.W + 1
                ) or others <= {q for q, _ in P.pulled}:
                    P.complete = True
                    self.log_event(P.id, "complete")

            self.append(P, ("join", 0, {}), synced)

    def bootstrap(self):
        for p in self.owners(self.ended, len(self.versions) - 1):
            P = self.nodes[p]
            if not P.complete and not any(x["p"] == p for x in self.sessions):
                if P.new:
                    self.gossip(P)
                free = [q for q in self.primaries if q != p and (q, True) not in P.pulled]
                if not free:
                    free = [q for q in self.primaries if q != p]
                x = self.start_session(p, self.r.choice(free))
                while x and x in self.sessions and self.r.random() < 0.8:
                    self.step(x)

    # Schedules
    def settle(self):
        for n in self.nodes.values():
            while n.wait:
                self.work(n)
            if n.log:
                self.flush(n, True)
        if not self.sessions:
            return
        while self.sessions:
            self.step(self.sessions[0])
        for n in self.nodes.values():
            if n.log:
                self.flush(n, True)

    def advance(self):
        for n in list(self.nodes.values()):
            self.gossip(n)
        for m in sorted(self.members()):
            self.layout(self.nodes[m])

    def has_converged(self):
        c = {self.nodes[p].durable_state.clock for p in self.primaries}
        v = len(self.versions) - 1
        if (
            len(c) > 1
            or len(
                {
                    str(sorted((k, sorted(x[0])) for k, x in self.nodes[p].durable_state.store.items()))
                    for p in self.primaries
                }
            )
            > 1
            or self.net
            or self.sessions
            or self.ended < v
            or any(self.nodes[f].durable_state.hints or self.nodes[f].pending.hints for f in self.fallbacks)
        ):
            return False
        e = self.versions[-1]["epoch"]
        return all(self.nodes[p].complete for p in self.primaries) and (
            not e
            or all(
                self.track(self.nodes[m])[2] >= next(i for i, x in enumerate(self.versions) if x["epoch"] == e)
                for m in self.members()
            )
        )

    def heal_all(self):
        """Stops writes and faults, and runs all repair mechanisms."""
        for i in range(5):
            if i and self.has_converged():
                break
            for _ in range(3 * len(self.net)):
                if self.net:
                    self.deliver(0)
            self.settle()
            self.advance()
            for f in self.fallbacks:
                for _ in range(12):
                    if not self.nodes[f].durable_state.hints:
                        break
                    self.drain(self.nodes[f])
            self.settle()
            while self.net:
                self.deliver(0)
            self.settle()
            self.bootstrap()
            self.settle()
            self.bootstrap()
            self.settle()
            own = self.owners(self.ended, len(self.versions) - 1)
            for p in own:
                for q in own:
                    self.start_session(p, q)
                    self.settle()
            for _ in range(3):
                self.advance()

    def heal_partly(self):
        """Runs most repair mechanisms, but leaves delayed messages in flight."""
        r = self.r.random
        for _ in range(3):
            for n in list(self.nodes.values()):
                if r() < 0.7:
                    self.gossip(n)
                if r() < 0.9:
                    self.flush(n, True)
            if r() < 0.8:
                for f in self.fallbacks:
                    for _ in range(6):
                        self.drain(self.nodes[f])
            if r() < 0.7:
                self.bootstrap()
            own = self.owners(self.ended, len(self.versions) - 1)
            for p in own:
                for q in own:
                    if r() < 0.7:
                        x = self.start_session(p, q)
                        while x and x in self.sessions and r() < 0.95:
                            self.step(x)
            for m in sorted(self.members()):
                for _ in range(3):
                    if r() < 0.8 and m in self.members():
                        self.layout(self.nodes[m])
        if "no-gc" not in self.flags:
            for _ in range(self.r.choice([0, 2, 5, 12])):
                self.collect()

    def directed(self):
        """Runs a few writes and then actor GC, with faults between its steps."""
        c, r = self.r.choice, self.r.random

        def entire(f):
            """Returns an action that runs a session to completion."""

            def g():
                x = f()
                while x and x in self.sessions:
                    self.step(x)
                if x and r() < 0.9:
                    self.flush(self.nodes[x["p"]], True)

            return g

        def flush_one():
            self.flush(self.nodes[c(self.primaries + self.fallbacks)], True)

        def layout_steps():
            n = self.nodes[c(sorted(self.members()))]
            if r() < 0.9:
                self.gossip(n)
            for _ in range(3):
                self.layout(n)

        def collect_many():
            p = c(self.primaries)
            for _ in range(c([1, 2, 3, 5, 6])):
                self.collect(p)

        def lose_coordinator():
            """Wipes a coordinator while its write is still in flight."""
            if not self.may_lose():
                return
            old = self.p_reach
            self.p_reach = 1.0
            before = self.write_id
            self.put()
            self.p_reach = old
            if self.write_id == before:
                return
            n = self.nodes[self.coord[self.write_id][0]]
            self.flush(n, True)
            for _ in range(c([0, 0, 1, 2])):
                c([self.quorum_get, self.send_hint, self.start_session, self.step, self.deliver, self.layout])()
            if n.complete and r() < 0.3:
                n.backup = (n.durable_state.copy(), n.version, n.id in self.primaries)
            for _ in range(c([0, 0, 3, 9])):
                layout_steps()
            if self.may_lose() and r() < 0.8:
                self.wipe(n)
            if r() < 0.7:
                for _ in range(3):
                    self.gossip(n)
                    self.bootstrap()
                    self.flush(n, True)

        def fast_gc():
            """Runs actor GC as fast as possible, without anti-entropy."""
            if "no-gc" in self.flags:
                return
            self.propose(True)
            for _ in range(6):
                for m in sorted(self.members()):
                    n = self.nodes[m]
                    self.gossip(n)
                    self.layout(n)
                for f in self.fallbacks:
                    if r() < 0.8:
                        self.drain(self.nodes[f])
                        self.flush(self.nodes[f], True)
                if r() < 0.3:
                    c(faults)()
            for _ in range(self.r.randrange(4, 30)):
                collect_one()
                if r() < 0.25:
                    c(faults)()
                if r() < 0.3:
                    flush_one()

        def collect_one():
            self.collect(c(self.primaries[: c([1, 3])]))

        def bootstrap_all():
            for _ in range(3):
                for p in self.primaries:
                    self.gossip(self.nodes[p])
                self.bootstrap()
                for p in self.primaries:
                    self.flush(self.nodes[p], True)

        def lose():
            c([self.wipe, self.wipe, self.corrupt, self.restore])()
            if r() < 0.8:
                bootstrap_all()

        def lose_carried_sibling():
            """Sends a write with a sibling that only its coordinator has, and then wipes the coordinator."""
            if not self.may_lose():
                return
            n = self.nodes[c(self.primaries)]
            k = c(self.keys)
            if r() < 0.7:
                self.put(n, k, False)
                self.flush(n, True)
            if r() < 0.5:
                layout_steps()
                self.gossip(n)
                self.layout(n)
            self.put(n, k, None, True)
            self.flush(n, True)
            for _ in range(c([0, 0, 1, 3])):
                self.layout(n)
            if self.may_lose():
                self.wipe(n)
                bootstrap_all()

        faults = [
            lose_carried_sibling,
            self.deliver,
            self.deliver,
            self.step,
            self.step,
            entire(self.start_session),
            self.start_session,
            self.work,
            self.get,
            self.put,
            lose,
            lose,
            bootstrap_all,
            self.crash,
            self.repair,
            self.send_hint,
        ]

        def lose_sync_source():
            """Transfers an object that is newer than the session's clock, and then wipes the source."""
            if not self.may_lose():
                return
            n = self.nodes[c(self.primaries)]
            k = c(self.keys)
            q = c([q for q in self.primaries if q != n.id])
            self.put(n, k)
            self.flush(n, True)
            for _ in range(c([0, 1, 2, 3])):
                self.deliver()
            x = self.start_session(q, n.id)
            self.put(n, k, c([True, True, False]))
            self.flush(n, True)
            while x and x in self.sessions and r() < 0.95:
                self.step(x)
            if r() < 0.8:
                self.flush(self.nodes[q], True)
            if self.may_lose():
                self.wipe(n)

        def propose_gc():
            if "no-gc" not in self.flags:
                self.propose(True)

        writes = (
            [self.put] * 4
            + [flush_one] * 4
            + [self.deliver] * c([0, 1, 3])
            + [self.get, self.quorum_get]
            + [entire(self.start_session)] * c([0, 1, 2])
        )
        heal = (
            [layout_steps] * 8
            + [collect_many] * c([4, 8])
            + [entire(self.start_session)] * c([0, 1, 4, 8])
            + [flush_one] * 4
            + [self.deliver] * c([0, 0, 1, 3])
            + [self.drain] * c([0, 0, 1, 3])
            + [self.bootstrap] * c([1, 3])
            + [propose_gc]
            + [self.put] * c([0, 0, 1])
            + [self.quorum_get] * c([0, 1])
            + [self.get] * c([0, 1])
            + [self.work] * c([0, 1])
            + [self.send_hint, self.repair] * c([0, 1])
            + [self.step] * c([0, 2])
            + [self.snapshot]
        )
        for f in (self.crash, self.wipe, self.corrupt, self.restore):
            heal += [f] * c([0, 0, 1, 2])
        heal += (
            [lambda: self.propose(False)] * c([0, 0, 0, 1])
            + [lose_coordinator] * c([0, 1, 3])
            + [lose_sync_source] * c([0, 0, 1])
        )
        heal += [fast_gc] * c([0, 1, 4]) + [lose_carried_sibling] * c([0, 0, 1])
        if r() < 0.5:
            writes += [lose_coordinator]
        if r() < 0.5:
            writes += [lose_sync_source]
        for _ in range(c([1, 1, 2, 3])):
            for _ in range(self.r.randrange(4, 24)):
                c(writes)()
                if self.violations:
                    return
            propose_gc()
            for _ in range(self.r.randrange(30, 130)):
                c(heal)()
                if self.violations:
                    return

    def run(self):
        c = self.r.choice
        ops = (
            [self.put] * c([2, 6])
            + [self.get] * 2
            + [self.quorum_get] * c([2, 5])
            + [self.flush] * 10
            + [self.deliver] * c([3, 8])
            + [self.drain] * c([1, 2, 4])
            + [self.start_session] * c([0, 1, 2, 4])
            + [self.step] * 8
            + [self.bootstrap] * c([1, 2, 4])
            + [self.work] * 3
            + [self.send_hint, self.repair]
        )
        ops += [lambda: self.gossip(self.nodes[self.r.choice(self.primaries + self.fallbacks)])] * c([1, 3, 6]) + [
            self.layout
        ] * c([2, 6, 12])
        if "no-gc" not in self.flags:
            ops += [self.collect] * c([1, 4, 10]) + [lambda: self.propose(True)] * c([1, 2, 4])
        ops += [lambda: self.propose(False)] * c([0, 0, 1])
        for f in (self.crash, self.wipe, self.corrupt, self.restore):
            ops += [f] * c([0, 0, 1, 2, 4])
        ops += [self.snapshot] + [self.heal_partly] * c([0, 1, 2, 4])
        if "mixed" not in self.flags and (self.r.random() < 0.7 or "directed" in self.flags):
            self.K = 600
            self.FULL = (1 << self.K) - 1
            self.directed()
        else:
            for _ in range(self.steps):
                self.r.choice(ops)()
                if self.violations:
                    break
        if self.violations:
            return self.violations
        self.abandoned |= set(range(self.write_id + 1))
        self.log_event("-- quiet")
        self.heal_all()
        if "no-gc" not in self.flags and "no-final" not in self.flags:
            self.options["epochs"] = 99
            self.propose(True)
            self.options.pop("epochs")
            self.heal_all()
            for _ in range(40):
                for p in self.primaries:
                    self.collect(p)
                self.settle()
                if all(
                    self.watermark(self.nodes[p].durable_state.clock) >= self.versions[-1]["epoch"]
                    for p in self.primaries
                ):
                    break
            self.heal_all()
        known = {k: 0 for k in self.keys}
        for k in self.keys:
            for p in self.primaries:
                known[k] |= self.nodes[p].durable_state.history.get(k, 0)
            must = {w for w in self.sloppy_done if self.write_key[w] == k and self.alive(self.sloppy_acks[w])}
            for p in self.primaries:
                self.check_key(k, self.nodes[p].durable_state.store.get(k, ({}, 0))[0], known[k], must, "end")
        if len({self.nodes[p].durable_state.clock for p in self.primaries}) > 1:
            self.violations.append("clocks-differ")
        for k in self.keys:
            if len({frozenset(self.nodes[p].durable_state.store.get(k, ({}, 0))[0]) for p in self.primaries}) > 1:
                self.violations.append(f"data-differ {k}")
        e = self.versions[-1]["epoch"]
        for p in self.primaries:
            n = self.nodes[p]
            if not n.complete:
                self.violations.append(f"never-complete @{p}")
            if "no-gc" not in self.flags:
                if self.watermark(n.durable_state.clock) < e:
                    self.violations.append(f"not-collected @{p}")
                for k, (D, X) in n.durable_state.store.items():
                    if X:
                        self.violations.append(f"residual {k}@{p}")
        for f in self.fallbacks:
            if self.nodes[f].durable_state.hints:
                self.violations.append(f"hint-left @{f}")
        return self.violations


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    runs = int(sys.argv[1])
    seed0 = int(sys.argv[3]) if len(sys.argv) > 3 else 0
    options = {a.split("=")[0]: int(a.split("=")[1]) for a in sys.argv[4:]}
    flags = frozenset(sys.argv[2].split(",")) - {"-"} if len(sys.argv) > 2 else frozenset()
    fails, kinds, first, collections, losses, alarms = 0, {}, [], 0, 0, 0
    for i in range(runs):
        w = World(seed0 + i, flags, dict(options))
        violations = w.run()
        collections += w.collections
        alarms += w.alarms > 0
        losses += w.losses
        if violations:
            fails += 1
            if len(first) < 4:
                first.append((seed0 + i, violations[:2]))
            for b in {x.split()[0] for x in violations}:
                kinds[b] = kinds.get(b, 0) + 1
            if fails >= options.get("stop", 1 << 30):
                break
    print(
        f"{','.join(sorted(flags)) or 'all rules':40s} schedules={i + 1} failing={fails} collections={collections} losses={losses} alarms={alarms} {kinds} first={first}",
        flush=True,
    )
