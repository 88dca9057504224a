"""A delete overtakes its value and never leaves its node, whose disk is then damaged. One fixed schedule, without decision 0067 and with it."""
import sealing as m
def end(*broken):
    w = m.World(1, frozenset({"no-seal", "reset-keeps-leftovers", "list-leftovers", *broken}), {}); w.p_reach = 1.
    A, B, C = (w.nodes[n] for n in "ABC")
    w.put(B, "y", False); w.flush(B, True); w.net = []; B.open = []
    w.exchange("C", "B"); w.settle()
    token, dot = w.ctxs[-1][1], 1 << w.mint(A)
    w.append(A, ("obj", "y", {}, token | dot, dot, 0, None)); w.flush(A, True)
    w.lose(A); w.reset(A.dur); w.draw(A); A.pend = A.dur.copy()
    for _ in range(4): w.fill(); w.settle()
    for p in "BC": w.exchange(p, "A"); w.settle()
    return [sorted(n.dur.store.get("y", ({}, 0))[0].values()) for n in (A, B, C)]
before, now = end("delete-forgets-dot"), end()
print("without its dot", before, " with it", now)
assert before == [[], [1], [1]] and now == [[], [], []]
