#!/usr/bin/env python3
"""Random schedules of Dunlin's partition clock with sealing by epochs. After partition_clock2.py, whose oracle it keeps.

A dot is a bit; epoch e owns the bits e*K..(e+1)*K. A floor E is the set of *all* bits below E*K, those never minted included: a genuine set.
Layout versions are really acknowledged node by node, messages carry the version of when they were sent, disks are lost at any time.

usage: sealing.py SCHEDULES [rules to break or flags, comma separated | -] [seed0] [key=value ...]
"""
import random, sys

class State:
    __slots__ = ("clock", "store", "dotkey", "hist", "hints", "ctr")
    def __init__(s): s.clock, s.store, s.dotkey, s.hist, s.hints, s.ctr = 0, {}, {}, {}, {}, {}
    def copy(s):
        t = State(); t.clock, t.store, t.dotkey, t.hist, t.hints, t.ctr = s.clock, dict(s.store), dict(s.dotkey), dict(s.hist), dict(s.hints), dict(s.ctr)
        return t

def dots(D):
    m = 0
    for d in D: m |= 1 << d
    return m
def merge(D1, C1, D2, C2):
    D = {d: v for d, v in D1.items() if d in D2 or not C2 >> d & 1}
    D.update({d: v for d, v in D2.items() if d in D1 or not C1 >> d & 1})
    return D, C1 | C2
def bits(m):
    while m:
        b = m & -m; yield b.bit_length() - 1; m ^= b

class Node:
    def __init__(s, nid):
        s.id, s.disk, s.proc, s.complete = nid, 0, 0, True
        s.pend, s.dur, s.log, s.pulled, s.known = State(), State(), [], set(), {}
        s.sound = False
        s.actor = s.aep = 0                     # actor and its epoch
        s.ver = s.oldest = 0                    # newest version it knows; oldest that is live for it
        s.open, s.reps, s.wait = [], [], []     # writes still looking for stand-ins; reads that will repair; updates that wait for the disk
        s.col, s.snap, s.new, s.born, s.pushed = None, None, False, -1, set()

class World:
    def __init__(s, seed, br, opt):
        s.r, s.br, s.opt = random.Random(seed), br, opt
        s.N = opt.get("N", 3); s.W = s.R = s.N // 2 + 1; s.K = 1 << 20
        r = s.r
        s.steps = r.randrange(60, opt.get("steps", 500)); s.K = s.steps + 70
        s.FULL = (1 << s.K) - 1
        names = "ABCDEFGHIJKLMNOPQ"
        s.nodes = {n: Node(n) for n in names[:s.N + 2 + 3]}
        ids = list(s.nodes); s.prim, s.fall, s.spare = ids[:s.N], ids[s.N:s.N + 2], ids[s.N + 2:]
        s.actors = 0
        s.next_bit = {}
        for n in s.nodes.values(): s.draw(n)
        s.vers = [dict(epoch=0, prim=list(s.prim), new=None, out=None)]
        s.tr = {}                               # trackers: node -> [acknowledged, synced-acknowledged, closed]
        s.ended = 0                             # oldest live version, in truth
        s.keys = ["x", "y"] if r.random() < .8 else ["x", "y", "z", "u"]
        s.gone, s.net, s.sess, s.ctxs, s.bad, s.hid = set(), [], [], [], [], 0
        s.wid, s.past, s.wkey, s.wdel, s.need = 0, [0], [None], [False], [None]
        s.murky = {k: 0 for k in s.keys}        # writes whose effect may or may not have outlived a damage
        s.acks, s.slack, s.newer, s.done, s.sdone, s.dead_req, s.failed, s.coord = {}, {}, {}, set(), set(), set(), set(), {}
        s.soft = s.doubt = s.alarms = 0; s.losses = s.seals = 0; s.spoiled = {}
        s.max_loss = opt.get("losses", r.choice([0, 1, 3, 8]))
        s.p_reach = r.choice([.9, .6, .3, .1]); s.trace = opt.get("trace")
        s.where = {}
    def t(s, *a):
        if s.trace: print("   ", *a)
    # -- sets
    def low(s, e): return (1 << e * s.K) - 1
    def floor(s, c):
        e = 0
        while c & s.FULL == s.FULL: c >>= s.K; e += 1
        return e
    def strip(s, C, clock):
        X = C & ~clock
        if X and s.vers[-1]["epoch"]:
            f, g = s.floor(C), s.floor(clock)
            if f > g: X |= s.low(f) & ~s.low(g)  # the difference names seal dots, no single ones
        return X
    def filled(s, st, k, clock=None):
        D, X = st.store.get(k, ({}, 0))
        return dict(D), (st.clock if clock is None else clock) | X | dots(D)
    def keep(s, st, k, D, C):
        X = s.strip(C, st.clock)
        if X and not D and "delete-forgets-dot" not in s.br: X |= C & ~s.low(s.floor(C))   # decision 0067
        if D or X: st.store[k] = (D, X)
        else: st.store.pop(k, None)
    def learn(s, st, m):
        st.clock |= m
        for k in list(st.store):
            D, X = st.store[k]
            if X: 
                if X & ~st.clock == 0: X = 0
                if D or X: st.store[k] = (D, X)
                else: del st.store[k]
    def play(s, st, r):
        if r[0] == "obj":
            _, k, D, C, ds, hist, mint = r
            s.learn(st, ds)
            for d in bits(ds & ~s.low(s.floor(ds))): st.dotkey[d] = k
            s.keep(st, k, D, C); st.hist[k] = st.hist.get(k, 0) | hist
            if mint: st.ctr[mint[0]] = mint[1]
        elif r[0] == "join":
            s.learn(st, r[1])
            for k, h in r[2].items(): st.hist[k] = st.hist.get(k, 0) | h
        elif r[0] == "hint": st.hints.update(r[1])
        elif r[0] == "unhint": st.hints.pop(r[1], None)
        elif r[0] == "reset": s.reset(st)
    def reset(s, st):                           # R8: each version v is offered as ({v}, {v})
        st.clock = 0
        for k in s.keys:
            h = st.hist.get(k, 0); live = dots({w: 0 for w in st.store.get(k, ({}, 0))[0].values()})
            s.murky[k] |= h & ~live; st.hist[k] = live; s.soft |= live   # what v had superseded is forgotten here
            if "reset-keeps-leftovers" not in s.br and k in st.store:
                D, X = st.store[k]
                if D: st.store[k] = (D, 0)
                else: del st.store[k]
        st.dotkey = {}
    def append(s, n, rec, cb=None): s.play(n.pend, rec); n.log.append((rec, cb))
    # -- actors
    def draw(s, n, epoch=0): s.actors += 1; n.actor, n.aep = s.actors, epoch
    def mint(s, n):
        b = s.next_bit.get(n.aep, 0); s.next_bit[n.aep] = b + 1
        return n.aep * s.K + b
    # -- layouts
    def members(s):
        m = set(s.prim) | set(s.fall)
        for v in s.vers[s.ended:]:
            if v["new"]: m.add(v["new"])
        return m
    def owners(s, a, b):                         # of all versions a..b, each once
        o = []
        for v in s.vers[a:b + 1]: o += [p for p in v["prim"] if p not in o]
        return o
    def targets(s, n): return s.owners(n.oldest, n.ver)
    def is_owner(s, n): return n.id in s.owners(n.oldest, n.ver)
    def track(s, n): return s.tr.setdefault(n.id, [0, 0, 0])
    def settled(s): return min(s.track(s.nodes[m])[0] for m in s.members())
    def propose(s, seal=None):
        if s.ended != len(s.vers) - 1: return
        v = s.vers[-1]
        if seal is None: seal = s.r.random() < .6
        if seal:
            if v["epoch"] >= s.opt.get("epochs", 6): return
            s.vers.append(dict(epoch=v["epoch"] + 1, prim=list(v["prim"]), new=None, out=None)); s.t("propose seal", len(s.vers) - 1)
        else:
            if not all(s.nodes[p].complete for p in s.prim) or not s.spare: return
            new, out = s.r.choice(s.spare), s.r.choice(s.prim); s.spare.remove(new)
            s.vers.append(dict(epoch=v["epoch"], prim=[p for p in v["prim"] if p != out] + [new], new=new, out=out))
            D = s.nodes[new]; D.complete, D.pulled, D.log, D.wait, D.open, D.reps = False, set(), [], [], [], []
            D.ver = len(s.vers) - 1; D.oldest = s.ended
            if "away-keeps-clock" not in s.br: s.reset(D.dur)
            D.pend = D.dur.copy(); D.sound = not D.dur.store; D.disk += 1
            s.draw(D, s.vers[-1]["epoch"]); D.born = -1; s.spoiled[new] = D.disk; s.tr[new] = [0, 0, 0]; s.t("propose move", len(s.vers) - 1, out, "->", new)
        s.gossip(s.nodes[s.r.choice(s.prim)])
    def gossip(s, n):                            # hears of the newest version, and of what has ended
        if n.id in s.gone or n.id in s.spare: return
        if n.new and "asks-majority" in s.br:    # what a majority knows to be decided; the newest may not be among it
            ms = sorted(s.members() - {n.id}); ms = s.r.sample(ms, min(len(ms), (len(ms) + 1) // 2 + 1))
            n.ver = max(s.nodes[m].ver for m in ms); n.oldest = max(s.nodes[m].oldest for m in ms); n.new = False
            if n.aep < s.vers[n.ver]["epoch"]: s.draw(n, s.vers[n.ver]["epoch"])
            s.t(n.id, "opened anew, knows", n.ver); return
        n.ver, n.oldest = len(s.vers) - 1, max(n.oldest, s.ended)
        if n.aep < s.vers[n.ver]["epoch"] and s.track(n)[0] >= n.ver and "no-renew" not in s.br: s.flush(n, True); s.draw(n, s.vers[n.ver]["epoch"])
        if n.new:                                # a new directory
            n.new = False
            if n.aep < s.vers[n.ver]["epoch"]: s.draw(n, s.vers[n.ver]["epoch"])
    def layout(s, n=None):                       # one node does one thing that is due
        n = n or s.nodes[s.r.choice(sorted(s.members()))]
        if n.id not in s.members(): return
        tr, v = s.track(n), n.ver
        if tr[0] < v:
            for w in [w for w in s.coord if s.coord[w][:2] == (n.id, n.proc) and s.coord[w][2] < v and w not in s.done and w not in s.sdone]:
                s.dead_req.add(w); n.open = [o for o in n.open if o[0] != w]
            for rep in n.reps[:]: s.send_repair(n, rep)                # reads begun before have ended
            if n.aep < s.vers[v]["epoch"] and "no-renew" not in s.br:
                s.flush(n, True); s.draw(n, s.vers[v]["epoch"]); s.sess = [x for x in s.sess if n.id not in (x["p"], x["q"])]
            tr[0] = v; s.t(n.id, "acknowledges", v); return
        if tr[1] < v and s.settled() >= v:
            new = s.vers[v]["new"]
            if new and not s.nodes[new].complete: return
            tr[1] = v
            if all(s.track(s.nodes[m])[1] >= v for m in s.members()): s.end(v)
            return
        s.close(n)
    def end(s, v):
        s.ended = v; V = s.vers[v]; s.prim = list(V["prim"]); s.t("ended before", v)
        if V["out"]:
            o = s.nodes[V["out"]]; s.gone.add(o.id); o.proc += 1; o.log, o.open, o.reps, o.wait = [], [], [], []
            s.sess = [x for x in s.sess if o.id not in (x["p"], x["q"])]
            if s.r.random() < .5 and "no-return" not in s.br: s.gone.discard(o.id); s.spare.append(o.id); o.disk += 1   # may come back, with its disk
    def sealing(s, n):                           # the newest version known to it that seals, and its epoch
        e = s.vers[n.ver]["epoch"]
        return next(i for i, v in enumerate(s.vers) if v["epoch"] == e), e
    def close(s, n):
        v, e = s.sealing(n); tr = s.track(n)
        if not e or tr[2] >= v: return
 
        if s.settled() < v or (n.born >= v and "closed-by-new-disk" not in s.br): return
        if "settled-only" not in s.br and n.oldest < v: return
        if "ignore-appends" not in s.br:
            while n.wait: s.work(n)
            s.flush(n, True)
        if "ignore-open-writes" not in s.br: n.open = []
        if "ignore-hints" not in s.br and (n.dur.hints or n.pend.hints): return
        tr[2] = v; s.spoiled[n.id] = n.disk; s.t(n.id, "closed", v)
    def all_closed(s, v): return all(s.track(s.nodes[m])[2] >= v for m in s.members())
    # -- sealing
    def collect(s, p=None):
        P = s.nodes[p or s.r.choice(s.prim)]; v, e = s.sealing(P)
        if P.complete and s.is_owner(P) and "hearsay-newest-only" not in s.br and "no-hearsay" not in s.br:
            q = s.nodes[s.r.choice([q for q in s.targets(P) if q != P.id])]
            f = s.floor(q.dur.clock)
            if q.complete and f > s.floor(P.pend.clock): return s.hearsay(P, q, f)
        if not e or not P.complete or not s.is_owner(P) or s.floor(P.dur.clock) >= e: return
        if not s.all_closed(v): return
        c = P.col; me = (P.actor, P.proc, P.dur.clock & s.low(e))
        if not c or c["e"] != e or c["me"] != me or (c["rev"] != (P.ver, P.oldest) and "collect-over-layout" not in s.br):
            own = list(s.vers[P.oldest]["prim"]) if "collect-old-owners" in s.br else s.targets(P)
            own = [q for q in own if q != P.id]
            if "majority-owners" in s.br: own = s.r.sample(own, max(1, s.W - 1))
            c = P.col = dict(e=e, me=me, rev=(P.ver, P.oldest), own=own, looks={}, todo=list(own), round=1)
        if c["todo"]:
            q = c["todo"].pop(s.r.randrange(len(c["todo"]))); Q = s.nodes[q]
            who = (Q.actor, 0 if "other-process" in s.br else Q.proc)
            if "other-actor" in s.br: who = 0
            if s.floor(Q.dur.clock) >= e and Q.complete and "no-hearsay" not in s.br: return s.hearsay(P, Q, e)
            kept = "lost-since-closed" in s.br or all(s.spoiled.get(m) == s.nodes[m].disk for m in (q, P.id))
            ok = kept and (Q.complete or "collect-filling" in s.br) and (Q.dur.clock ^ P.dur.clock) & s.low(e) == 0
            if "leftovers-block" in s.br: ok = ok and not any(X & s.low(e) & ~Q.dur.clock and s.floor(X | Q.dur.clock) < e for _, X in Q.dur.store.values())
            if not ok or c["looks"].get(q, who) != who: P.col = None; return
            c["looks"][q] = who
            if not c["todo"] and c["round"] == 1 and "single-collect" not in s.br: c["round"], c["todo"] = 2, list(c["own"])
            return
        if "ignore-leftovers" not in s.br and s.push(P, e): P.col = None; return
        s.seals += 1; s.t(P.id, "seals", e, "by collect"); P.col = None
        s.append(P, ("join", s.low(e), {}))
    def push(s, P, e):                           # what a leftover has superseded, every owner must have superseded; then nothing is lost with it
        pushed = False
        for p in (s.targets(P) if "push-all" in s.br else [P.id]):
            n = s.nodes[p]
            for k, (D, X) in list(n.dur.store.items()):
                if not X & s.low(e) or (e, k, X) in n.pushed: continue
                n.pushed.add((e, k, X))          # once, whatever the others' clocks say: a floor there hides that they show what is superseded here
                _, C = s.filled(n.dur, k)
                for q in s.targets(P):
                    Q = s.nodes[q]
                    if q != p: pushed = True; s.apply(Q, (k, D, C, 0, n.dur.hist.get(k, 0), None))
        return pushed
    def hearsay(s, P, Q, e):
        if "ignore-leftovers" not in s.br and s.push(P, e): return
        s.seals += 1; s.t(P.id, "seals", e, "by hearsay of", Q.id); P.col = None
        s.append(P, ("join", s.low(e), {}))
    # -- writes
    def put(s, at=None, k=None, deleted=None, blind=False):
        r = s.r; k, deleted = k or r.choice(s.keys), r.random() < .3 if deleted is None else deleted
        cs = [c for c in s.ctxs[-40:] if c[0] == k]
        ctx = r.choice(cs[-6:]) if cs and r.random() < .6 and not at else None
        ups = [p for p in s.prim if r.random() < s.p_reach and s.may_mint(s.nodes[p])]
        ups = [p for p in ups if s.nodes[p].complete] or ups
        fs = [f for f in s.fall if s.may_mint(s.nodes[f])]
        if at: ups = [at.id]
        if not ups and not fs: return
        n = s.nodes[r.choice(ups or fs)]
        s.wid += 1; w = s.wid
        if ups: D, C = s.filled(n.pend, k); hist = n.pend.hist.get(k, 0)
        else:
            D, C, hist = {}, 0, 0
            for (_, m) in n.pend.hints.values():
                if m[0] == k: (D, C), hist = merge(D, C, m[1], m[2]), hist | m[4]
        if blind: ctx = (k, 0, 0)                # a client that has seen nothing, and says so
        cov, past = (ctx[1], ctx[2]) if ctx else (C, hist)
        D = {d: v for d, v in D.items() if not cov >> d & 1}; full = C | cov
        dot = s.mint(n)
        if not deleted: D[dot] = w
        full |= 1 << dot; hist |= past | 1 << w
        s.past.append(past); s.wkey.append(k); s.wdel.append(deleted)
        s.need.append([s.vers[v]["prim"] for v in range(n.oldest, n.ver + 1)])
        s.acks[w], s.slack[w], s.newer[w], s.coord[w] = set(), set(), {}, (n.id, n.proc, n.ver)
        msg = (k, D, full, 1 << dot, hist, w); tok = (k, cov | 1 << dot, past | 1 << w)
        s.t("put", w, k, "del" if deleted else "", "at", n.id, "dot", (dot // s.K, dot % s.K), "past", list(bits(past)), "D", sorted(D.values()))
        def durable():
            s.ctxs.append(tok)
            if ups: s.ack(w, n); s.send_all(n, msg)
        if ups: s.append(n, ("obj", k, D, full, 1 << dot, hist, None), durable)
        else: s.hint(n, s.targets(n), msg, durable)
    def may_mint(s, n): return not n.new or "new-mints" in s.br
    def hint(s, f, ts, msg, cb=None):
        hs = {}
        for t in ts: s.hid += 1; hs[s.hid] = (t, msg)
        s.append(f, ("hint", hs), lambda: (s.ack(msg[5], f, False), cb and cb()))
    def send(s, n, t, m, cb=None, hint_for=None, ver=None): s.net.append((n.ver if ver is None else ver, t, m, cb, hint_for))
    def send_all(s, n, msg):
        missing = []
        for t in s.targets(n):
            if t == n.id: continue
            x = s.r.random()
            if x < .5: s.send(n, t, msg)
            elif x < .8: s.send(n, s.r.choice(s.fall), msg, None, [t])
            if s.r.random() < .1: s.send(n, t, msg)
            if x >= .4: missing.append(t)
        if missing and s.r.random() < .5: n.open.append((msg[5], msg, missing))
    def stand_in(s):                             # an open write, answered or not, still looks for stand-ins
        n = s.nodes[s.r.choice(s.prim)]
        if not n.open: return
        i = s.r.randrange(len(n.open)); w, msg, missing = n.open[i]
        s.send(n, s.r.choice(s.fall), msg, None, [s.r.choice(missing)])
        if s.r.random() < .4: n.open.pop(i)
    def ack(s, w, n, primary=True):
        if w is None or w in s.dead_req: return
        c = s.coord[w]
        if s.nodes[c[0]].proc != c[1]: return
        s.slack[w].add((n.id, n.disk))
        if len({i for i, _ in s.slack[w]}) >= s.W: s.sdone.add(w)
        if primary:
            s.acks[w].add((n.id, n.disk))
            for i, d in n.known.items(): s.newer[w][i] = max(d, s.newer[w].get(i, 0))
            s.acks[w] = {(i, d) for i, d in s.acks[w] if d >= s.newer[w].get(i, 0)}
        got = {i for i, _ in s.acks[w]}
        if all(len(got & set(v)) >= s.W for v in s.need[w]): s.done.add(w)
    def apply(s, n, msg, cb=None):
        k, D2, C2, ds, hist, w = msg
        D1, C1 = s.filled(n.pend, k); X = n.pend.store.get(k, ({}, 0))[1]
        if not n.complete and not D1 and s.floor(X) < s.floor(C2) and not X & ~C2 and dots(D2) & s.low(s.floor(C2)): C1 = n.pend.clock   # decision 0067
        D, C = merge(D1, C1, D2, C2)
        s.append(n, ("obj", k, D, C, ds | dots(D2) | dots(D1), hist, None), lambda: (s.ack(w, n), cb and cb()))
    def work(s, n=None):
        n = n or s.nodes[s.r.choice(s.prim)]
        if n.wait: s.apply(n, *n.wait.pop(s.r.randrange(len(n.wait))))
    # -- reads
    def get(s):
        k = s.r.choice(s.keys); n = s.nodes[s.r.choice(s.prim)]
        D, C = s.filled(n.dur, k); s.ctxs.append((k, C, n.dur.hist.get(k, 0)))
    def quorum_get(s):
        ok = [p for p in s.prim if s.nodes[p].complete]
        if len(ok) < s.R: return
        k = s.r.choice(s.keys); D, C, U = {}, 0, 0
        asked = s.r.sample(ok, s.R)
        for p in asked:
            st = s.nodes[p].dur; (D, C), U = merge(D, C, *s.filled(st, k)), U | st.hist.get(k, 0)
        s.judge(k, D, U, {w for w in s.done if s.wkey[w] == k and s.alive(s.acks[w])}, "read")
        s.ctxs.append((k, C, U))
        if s.r.random() < .3:
            n = s.nodes[s.r.choice(s.prim)]; n.reps.append((n.ver, s.r.choice(s.prim), (k, D, C, 0, U, None)))
    def send_repair(s, n, rep):
        n.reps.remove(rep); ver, t, m = rep
        s.send(n, t, m, None, None, None if "repair-newest" in s.br else ver)
    def repair(s):
        n = s.nodes[s.r.choice(s.prim)]
        if n.reps: s.send_repair(n, s.r.choice(n.reps))
    def alive(s, copies): return sum(i in s.gone or s.nodes[i].disk != d for i, d in copies) <= s.W - 1
    def judge(s, k, D, U, must, where):
        m, req = s.murky[k] & ~U, 0
        for w in must: req |= 1 << w
        doubt = s.doubt & ~req                   # nobody was answered, and the only disk that had it is lost: it may live or not
        lo = hi = 0
        for w in bits(U & ~doubt & ~(s.soft & ~req)): lo |= s.past[w]
        for w in bits(U | m): hi |= s.past[w]
        have = dots({w: 0 for w in D.values()})
        want = may = 0
        for w in bits(U & ~doubt & ~have & ~lo):
            if s.wdel[w]: continue
            if not hi >> w & 1: want |= 1 << w; continue
            by = [x for x in bits(U | m) if s.past[x] >> w & 1]        # superseded by doubtful ones alone: one of them must be there instead
            ok = lambda x: have >> x & 1 or s.wdel[x] or lo >> x & 1 or any(ok(y) for y in bits(U | m) if s.past[y] >> x & 1)
            if not any(ok(x) for x in by): s.bad.append(f"{where}:vanished{'-acked' if req >> w & 1 else ''} {k} {w} with {by}")
        for w in bits((U | m) & ~lo):
            if not s.wdel[w]: may |= 1 << w
        un = [w for w in must if not (U | hi) >> w & 1]
        if un: s.bad.append(f"{where}:unknown-acked {k} {un}")
        if want: s.bad.append(f"{where}:lost{'-acked' if want & req else ''} {k} {list(bits(want))}")
        if have & ~may: s.bad.append(f"{where}:zombie {k} {list(bits(have & ~may))}")
    # -- network, log
    def flush(s, n=None, all_=False):
        n = n or s.nodes[s.r.choice(s.prim + s.fall)]
        if not n.log: return
        m = len(n.log) if all_ else s.r.randint(0, len(n.log))
        batch, n.log = n.log[:m], n.log[m:]
        for rec, _ in batch: s.play(n.dur, rec)
        for _, cb in batch: cb and cb()
    def deliver(s, i=None):
        if not s.net: return
        i = s.r.randrange(len(s.net)) if i is None else i
        ver, t, m, cb, hf = s.net[i]
        if s.r.random() < .85: s.net.pop(i)
        T = s.nodes[t]
        if t in s.gone or t in s.spare: return
        if T.new and "new-accepts" not in s.br: return
        if ver < T.oldest and "no-fence" not in s.br: return
        if "dot-fence" in s.br:                  # refuses what was minted under an epoch that it has closed, unless it has it
            v, e = s.sealing(T)
            if e and s.track(T)[2] >= v and m[3] & s.low(e) & ~T.pend.clock: return
        if hf:
            if not s.is_owner(T): s.hint(T, hf, m)
            return
        if not s.is_owner(T): return
        if s.r.random() < .25: T.wait.append((m, cb))
        else: s.apply(T, m, cb)
    def drain(s, f=None):
        f = f or s.nodes[s.r.choice(s.fall)]
        for i in sorted(f.dur.hints):
            if s.r.random() < .6 and i in f.pend.hints: s.drain_one(f, i)
    def drain_one(s, f, i):
        t, m = f.dur.hints[i]; own = s.vers[f.ver]["prim"]
        ts = [t] if t in own else list(own)
        left, pr, dk = set(ts), f.proc, f.disk
        for t in ts:
            def acked(t=t):
                left.discard(t)
                if not left and f.proc == pr and f.disk == dk and i in f.pend.hints: s.append(f, ("unhint", i))
            x = s.r.random()
            if x < .9: s.send(f, t, m, acked)
            if x < .5: s.deliver(len(s.net) - 1)
    # -- crashes
    def crash(s, n=None):
        n = n or s.nodes[s.r.choice(s.prim + s.fall)]
        for rec, _ in n.log[:s.r.randint(0, len(n.log))]: s.play(n.dur, rec)
        n.log, n.proc, n.open, n.reps, n.wait, n.col = [], n.proc + 1, [], [], [], None
        if s.r.random() < .3: s.draw(n, s.vers[n.ver]["epoch"] if n.aep >= s.vers[n.ver]["epoch"] or s.track(n)[0] >= n.ver else n.aep)
        for d in list(n.dur.dotkey):
            if s.r.random() < .3: del n.dur.dotkey[d]
        n.pend = n.dur.copy()
        for x in s.sess:
            if x["q"] == n.id and x["buf"] and s.r.random() < .5: s.nodes[x["p"]].wait.append((x["buf"], None))  # an answer on its way outlives its source
        s.sess = [x for x in s.sess if n.id not in (x["p"], x["q"])]
        s.t("crash", n.id)
    def may_lose(s): return s.losses < s.max_loss and all(s.nodes[p].complete for p in s.owners(s.ended, len(s.vers) - 1))
    def lose(s, n):
        s.losses += 1; n.log = []; s.crash(n); n.disk += 1
        mine = rest = 0
        for o in s.nodes.values():
            h = 0
            for x in o.dur.hist.values(): h |= x
            for _, x in o.dur.hints.values(): h |= x[4]
            if o is n: mine = h
            else: rest |= h
        s.doubt |= mine & ~rest
        v, e = s.sealing(n)
        n.born = len(s.vers) - 1                 # says closed of later versions only
        if n.id in s.prim: n.complete, n.pulled = False, set()
    def reopen(s, n, ver=0):                     # a directory that knows an old layout, or none
        n.new = True; n.ver = n.oldest = ver; s.draw(n, s.vers[ver]["epoch"])
        if "new-knows" in s.br: s.gossip(n)
    def wipe(s, n=None):
        if not s.may_lose(): return
        n = n or s.nodes[s.r.choice(s.prim + s.fall)]; s.lose(n); n.pend, n.dur, n.sound = State(), State(), True
        s.reopen(n); s.t("wipe", n.id)
    def damage(s):
        if not s.may_lose(): return
        n = s.nodes[s.r.choice(s.prim)]; s.lose(n); st = n.dur
        for k in [k for k in s.keys if s.r.random() < .5]:
            st.store.pop(k, None); st.hist[k] = 0
        s.reset(st); s.draw(n, s.vers[n.ver]["epoch"]); n.pend = st.copy(); n.sound = False; s.t("damage", n.id, st.store)
    def snapshot(s):
        n = s.nodes[s.r.choice(s.prim)]
        if n.complete: n.snap = (n.dur.copy(), n.ver, n.id in s.prim)
    def restore(s):
        if not s.may_lose(): return
        n = s.nodes[s.r.choice(s.prim)]
        if not n.snap: return
        s.lose(n); st, ver, _ = n.snap; n.dur = st.copy(); n.sound = False
        e = s.vers[-1]["epoch"]
        void = s.vers[ver]["epoch"] < e          # rule 7 as written
        if "void-by-floor" in s.br: void = s.floor(n.dur.clock) < e
        if void and "away-keeps-clock" not in s.br: s.reset(n.dur)
        n.pend = n.dur.copy(); s.reopen(n, ver); s.t("restore", n.id, "void" if void else "clock kept", n.dur.store)
    # -- exchange
    def exchange(s, p=None, q=None, full=None):
        ts = [m for m in s.owners(s.ended, len(s.vers) - 1)]
        p, q = p or s.r.choice(ts), q or s.r.choice(ts)
        if p == q: return
        P, Q = s.nodes[p], s.nodes[q]
        if P.new or Q.new or not s.is_owner(P) or not s.is_owner(Q): return
        if P.complete and not Q.complete: return                       # what fills is listened to once it counts
        V = s.vers[-1]
        if not P.complete and p == V["new"] and s.settled() < len(s.vers) - 1: return
        qc = Q.dur.clock; fq = s.floor(qc)
        miss = qc & ~P.pend.clock & ~s.low(fq)                         # what can be named
        full = bool(full) or ("random-listings" in s.br and s.r.random() < .2)
        rest = not P.complete and P.sound and P.pulled and Q.complete
        if not Q.complete: P.sound = False
        full = (full and not rest) or (not P.complete and not rest) or any(d not in Q.dur.dotkey for d in bits(miss))
        data = False                             # R20: equal clocks, no leftovers, other data: a listing whose silence proves nothing
        if P.complete and Q.complete and P.dur.clock == qc and not P.log and "no-data-check" not in s.br:
            a, b = [{k: frozenset(D) for k, (D, X) in n.dur.store.items()} for n in (P, Q)]
            if a != b and not any(X for n in (P, Q) for _, X in n.dur.store.values()): data = full = True; s.alarms += 1; s.t("data differ", p, q)
            elif a != b and "list-leftovers" in s.br: data = full = True   # as the program does at the second comparison
        todo = {}
        if full: todo = {k: 0 for k in Q.dur.store}
        else:
            for d in bits(miss): k = Q.dur.dotkey[d]; todo[k] = todo.get(k, 0) | 1 << d
        if not P.complete: Q.known[p] = P.disk
        x = dict(p=p, q=q, qc=qc, hist=dict(Q.dur.hist), todo=todo, full=full, rest=rest, miss=miss, whole=Q.complete, seen=set(todo), buf=None, fq=fq, data=data)
        if not P.complete and "floor-at-once" in s.br: s.append(P, ("join", s.low(fq), {}))
        s.sess.append(x); return x
    def step(s, x=None):
        if not s.sess: return
        x = x or s.r.choice(s.sess); P, Q = s.nodes[x["p"]], s.nodes[x["q"]]
        if x["buf"]: s.apply(P, x["buf"]); x["buf"] = None; return
        if x["todo"]:
            k = s.r.choice(sorted(x["todo"])); ds = x["todo"].pop(k)
            D, C = s.filled(Q.dur, k); x["buf"] = (k, D, C, ds, Q.dur.hist.get(k, 0), None); return
        if x["full"] and not x["data"]:
            for k in set(P.pend.store) - x["seen"]:
                D, C = s.filled(Q.dur, k); s.apply(P, (k, D, C, 0, Q.dur.hist.get(k, 0), None))
        c = x["qc"]; fp = s.floor(P.pend.clock)
        if x["fq"] > fp:                                               # may the floor come with this join?
            take = x["full"] or (P.complete and "join-hearsay" in s.br) or (x["rest"] and "rest-no-floor" not in s.br)
            if not take: c &= ~s.low(x["fq"])
        s.append(P, ("join", c, x["hist"]))
        for d in bits(x["miss"]):
            if d in Q.dur.dotkey: P.pend.dotkey[d] = Q.dur.dotkey[d]
        s.sess.remove(x)
        if (x["full"] or x["rest"]) and not P.complete:
            disk, proc = P.disk, P.proc
            def synced():
                if (P.disk, P.proc) != (disk, proc): return
                P.pulled.add((x["q"], x["whole"]))
                others = set(s.vers[s.ended]["prim"]) - {P.id}
                if len({q for q, whole in P.pulled if whole and q in others}) >= (1 if "one-source" in s.br else s.N - s.W + 1) or others <= {q for q, _ in P.pulled}:
                    P.complete = True; s.t(P.id, "complete")
            s.append(P, ("join", 0, {}), synced)
    def fill(s):
        for p in s.owners(s.ended, len(s.vers) - 1):
            P = s.nodes[p]
            if not P.complete and not any(x["p"] == p for x in s.sess):
                if P.new: s.gossip(P)
                free = [q for q in s.prim if q != p and (q, True) not in P.pulled]
                if not free: free = [q for q in s.prim if q != p]
                x = s.exchange(p, s.r.choice(free))
                while x and x in s.sess and s.r.random() < .8: s.step(x)
    # -- run and judge
    def settle(s):
        for n in s.nodes.values():
            while n.wait: s.work(n)
            if n.log: s.flush(n, True)
        if not s.sess: return
        while s.sess: s.step(s.sess[0])
        for n in s.nodes.values():
            if n.log: s.flush(n, True)
    def advance(s):
        for n in list(s.nodes.values()): s.gossip(n)
        for m in sorted(s.members()): s.layout(s.nodes[m])
    def at_rest(s):
        c = {s.nodes[p].dur.clock for p in s.prim}; v = len(s.vers) - 1
        if len(c) > 1 or len({str(sorted((k, sorted(x[0])) for k, x in s.nodes[p].dur.store.items())) for p in s.prim}) > 1 or s.net or s.sess or s.ended < v or any(s.nodes[f].dur.hints or s.nodes[f].pend.hints for f in s.fall): return False
        e = s.vers[-1]["epoch"]
        return all(s.nodes[p].complete for p in s.prim) and (not e or all(s.track(s.nodes[m])[2] >= next(i for i, x in enumerate(s.vers) if x["epoch"] == e) for m in s.members()))
    def quiet(s):                                # no new writes; everything that heals, heals
        for i in range(5):
            if i and s.at_rest(): break
            for _ in range(3 * len(s.net)):
                if s.net: s.deliver(0)
            s.settle(); s.advance()
            for f in s.fall:
                for _ in range(12):
                    if not s.nodes[f].dur.hints: break
                    s.drain(s.nodes[f])
            s.settle()
            while s.net: s.deliver(0)
            s.settle()
            s.fill(); s.settle(); s.fill(); s.settle()
            own = s.owners(s.ended, len(s.vers) - 1)
            for p in own:
                for q in own: s.exchange(p, q); s.settle()
            for _ in range(3): s.advance()
    def burst(s):                                # a calmer while: much of what heals gets done, not all, and late messages stay late
        r = s.r.random
        for _ in range(3):
            for n in list(s.nodes.values()):
                if r() < .7: s.gossip(n)
                if r() < .9: s.flush(n, True)
            if r() < .8:
                for f in s.fall:
                    for _ in range(6): s.drain(s.nodes[f])
            if r() < .7: s.fill()
            own = s.owners(s.ended, len(s.vers) - 1)
            for p in own:
                for q in own:
                    if r() < .7:
                        x = s.exchange(p, q)
                        while x and x in s.sess and r() < .95: s.step(x)
            for m in sorted(s.members()):
                for _ in range(3):
                    if r() < .8 and m in s.members(): s.layout(s.nodes[m])
        if "no-seal" not in s.br:
            for _ in range(s.r.choice([0, 2, 5, 12])): s.collect()
    def directed(s):                             # few writes, then sealing step by step with accidents in between
        c, r = s.r.choice, s.r.random
        def whole(f):                            # one exchange, all of it
            def g():
                x = f()
                while x and x in s.sess: s.step(x)
                if x and r() < .9: s.flush(s.nodes[x["p"]], True)
            return g
        def fl(): s.flush(s.nodes[c(s.prim + s.fall)], True)
        def lay():
            n = s.nodes[c(sorted(s.members()))]
            if r() < .9: s.gossip(n)
            for _ in range(3): s.layout(n)
        def col():
            p = c(s.prim)
            for _ in range(c([1, 2, 3, 5, 6])): s.collect(p)
        def orphan():                            # a write that its coordinator's disk does not outlive: it is under way only
            if not s.may_lose(): return
            old = s.p_reach; s.p_reach = 1.; before = s.wid; s.put(); s.p_reach = old
            if s.wid == before: return
            n = s.nodes[s.coord[s.wid][0]]; s.flush(n, True)
            for _ in range(c([0, 0, 1, 2])): c([s.quorum_get, s.stand_in, s.exchange, s.step, s.deliver, s.layout])()
            if n.complete and r() < .3: n.snap = (n.dur.copy(), n.ver, n.id in s.prim)
            for _ in range(c([0, 0, 3, 9])): lay()
            if s.may_lose() and r() < .8: s.wipe(n)
            if r() < .7:
                for _ in range(3): s.gossip(n); s.fill(); s.flush(n, True)
        def rush():                              # a seal as fast as it can come: nothing is exchanged meanwhile that need not be
            if "no-seal" in s.br: return
            s.propose(True)
            for _ in range(6):
                for m in sorted(s.members()):
                    n = s.nodes[m]; s.gossip(n); s.layout(n)
                for f in s.fall:
                    if r() < .8: s.drain(s.nodes[f]); s.flush(s.nodes[f], True)
                if r() < .3: c(accidents)()
            for _ in range(s.r.randrange(4, 30)):
                col1()
                if r() < .25: c(accidents)()
                if r() < .3: fl()
        def col1(): s.collect(c(s.prim[:c([1, 3])]))
        def refill():
            for _ in range(3):
                for p in s.prim: s.gossip(s.nodes[p])
                s.fill()
                for p in s.prim: s.flush(s.nodes[p], True)
        def lose():
            c([s.wipe, s.wipe, s.damage, s.restore])()
            if r() < .8: refill()
        def carried():                           # a new write carries an older one along that its node alone has; the node is lost
            if not s.may_lose(): return
            n = s.nodes[c(s.prim)]; k = c(s.keys)
            if r() < .7: s.put(n, k, False); s.flush(n, True)
            if r() < .5: lay(); s.gossip(n); s.layout(n)
            s.put(n, k, None, True); s.flush(n, True)
            for _ in range(c([0, 0, 1, 3])): s.layout(n)
            if s.may_lose(): s.wipe(n); refill()
        accidents = [carried, s.deliver, s.deliver, s.step, s.step, whole(s.exchange), s.exchange, s.work, s.get, s.put, lose, lose, refill, s.crash, s.repair, s.stand_in]
        def ghost():                             # an object read later than its session's clock, from a source that is lost soon after
            if not s.may_lose(): return
            n = s.nodes[c(s.prim)]; k = c(s.keys); q = c([q for q in s.prim if q != n.id])
            s.put(n, k); s.flush(n, True)
            for _ in range(c([0, 1, 2, 3])): s.deliver()
            x = s.exchange(q, n.id)
            s.put(n, k, c([True, True, False])); s.flush(n, True)
            while x and x in s.sess and r() < .95: s.step(x)
            if r() < .8: s.flush(s.nodes[q], True)
            if s.may_lose(): s.wipe(n)
        def seen():
            if "no-seal" not in s.br: s.propose(True)
        w = c([1, 1, 3])
        writes = [s.put] * 4 + [fl] * 4 + [s.deliver] * c([0, 1, 3]) + [s.get, s.quorum_get] + [whole(s.exchange)] * c([0, 1, 2])
        heal = ([lay] * 8 + [col] * c([4, 8]) + [whole(s.exchange)] * c([0, 1, 4, 8]) + [fl] * 4 + [s.deliver] * c([0, 0, 1, 3]) + [s.drain] * c([0, 0, 1, 3]) +
                [s.fill] * c([1, 3]) + [seen] + [s.put] * c([0, 0, 1]) + [s.quorum_get] * c([0, 1]) + [s.get] * c([0, 1]) + [s.work] * c([0, 1]) + [s.stand_in, s.repair] * c([0, 1]) +
                [s.step] * c([0, 2]) + [s.snapshot])
        for f in (s.crash, s.wipe, s.damage, s.restore): heal += [f] * c([0, 0, 1, 2])
        heal += [lambda: s.propose(False)] * c([0, 0, 0, 1]) + [orphan] * c([0, 1, 3]) + [ghost] * c([0, 0, 1])
        heal += [rush] * c([0, 1, 4]) + [carried] * c([0, 0, 1])
        if r() < .5: writes += [orphan]
        if r() < .5: writes += [ghost]
        for _ in range(c([1, 1, 2, 3])):
            for _ in range(s.r.randrange(4, 24)):
                c(writes)()
                if s.bad: return
            seen()
            for _ in range(s.r.randrange(30, 130)):
                c(heal)()
                if s.bad: return
    def run(s):
        c = s.r.choice
        ops = ([s.put] * c([2, 6]) + [s.get] * 2 + [s.quorum_get] * c([2, 5]) + [s.flush] * 10 + [s.deliver] * c([3, 8]) + [s.drain] * c([1, 2, 4]) +
               [s.exchange] * c([0, 1, 2, 4]) + [s.step] * 8 + [s.fill] * c([1, 2, 4]) + [s.work] * 3 + [s.stand_in, s.repair])
        ops += [lambda: s.gossip(s.nodes[s.r.choice(s.prim + s.fall)])] * c([1, 3, 6]) + [s.layout] * c([2, 6, 12])
        if "no-seal" not in s.br: ops += [s.collect] * c([1, 4, 10]) + [lambda: s.propose(True)] * c([1, 2, 4])
        ops += [lambda: s.propose(False)] * c([0, 0, 1])
        for f in (s.crash, s.wipe, s.damage, s.restore): ops += [f] * c([0, 0, 1, 2, 4])
        ops += [s.snapshot] + [s.burst] * c([0, 1, 2, 4])
        if "mixed" not in s.br and (s.r.random() < .7 or "directed" in s.br): s.K = 600; s.FULL = (1 << s.K) - 1; s.directed()
        else:
            for _ in range(s.steps):
                s.r.choice(ops)()
                if s.bad: break
        if s.bad: return s.bad
        s.dead_req |= set(range(s.wid + 1))
        s.t("-- quiet"); s.quiet()
        if "no-seal" not in s.br and "no-final" not in s.br:
            s.opt["epochs"] = 99; s.propose(True); s.opt.pop("epochs"); s.quiet()
            for _ in range(40):
                for p in s.prim: s.collect(p)
                s.settle()
                if all(s.floor(s.nodes[p].dur.clock) >= s.vers[-1]["epoch"] for p in s.prim): break
            s.quiet()
        known = {k: 0 for k in s.keys}
        for k in s.keys:
            for p in s.prim: known[k] |= s.nodes[p].dur.hist.get(k, 0)
            must = {w for w in s.sdone if s.wkey[w] == k and s.alive(s.slack[w])}
            for p in s.prim: s.judge(k, s.nodes[p].dur.store.get(k, ({}, 0))[0], known[k], must, "end")
        if len({s.nodes[p].dur.clock for p in s.prim}) > 1: s.bad.append("clocks-differ")
        for k in s.keys:
            if len({frozenset(s.nodes[p].dur.store.get(k, ({}, 0))[0]) for p in s.prim}) > 1: s.bad.append(f"data-differ {k}")
        e = s.vers[-1]["epoch"]
        for p in s.prim:
            n = s.nodes[p]
            if not n.complete: s.bad.append(f"never-complete @{p}")
            if "no-seal" not in s.br:
                if s.floor(n.dur.clock) < e: s.bad.append(f"unsealed @{p}")
                for k, (D, X) in n.dur.store.items():
                    if X: s.bad.append(f"leftover {k}@{p}")
        for f in s.fall:
            if s.nodes[f].dur.hints: s.bad.append(f"hint-left @{f}")
        return s.bad

if __name__ == "__main__":
    if len(sys.argv) < 2: sys.exit(__doc__)
    runs = int(sys.argv[1]); seed0 = int(sys.argv[3]) if len(sys.argv) > 3 else 0
    opt = {a.split("=")[0]: int(a.split("=")[1]) for a in sys.argv[4:]}
    br = frozenset(sys.argv[2].split(",")) - {"-"} if len(sys.argv) > 2 else frozenset()
    fails, kinds, first, seals, losses, alarms = 0, {}, [], 0, 0, 0
    for i in range(runs):
        w = World(seed0 + i, br, dict(opt)); bad = w.run(); seals += w.seals; alarms += w.alarms > 0; losses += w.losses
        if bad:
            fails += 1
            if len(first) < 4: first.append((seed0 + i, bad[:2]))
            for b in {x.split()[0] for x in bad}: kinds[b] = kinds.get(b, 0) + 1
            if fails >= opt.get("stop", 1 << 30): break
    print(f"{','.join(sorted(br)) or 'all rules':40s} schedules={i + 1} failing={fails} seals={seals} losses={losses} alarms={alarms} {kinds} first={first}", flush=True)
