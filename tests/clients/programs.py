"""Random programs for a client, and the faults that they meet. The seed determines both."""

import json
import random
from dataclasses import dataclass

from model.model import COUNTER, EVENTUAL, STRONG

# For each kind of key, its kind in the model and the weights of its calls. An eventual key has only one kind of
# write, because a race of different kinds can have siblings, which no sequential model describes.
KINDS = {
    "plain": (EVENTUAL, {"get": 3, "put": 3, "delete": 2}),
    "document": (EVENTUAL, {"get": 1, "patch": 2}),
    "counter": (COUNTER, {"get": 1, "increment": 2}),
    "number": (STRONG, {"get": 3, "put": 2, "delete": 1, "increment": 4, "update": 1, "touch": 1}),
    "register": (STRONG, {"get": 2, "put": 3, "delete": 2}),
}
PREFIXES = {EVENTUAL: "", COUNTER: "counters/", STRONG: "strong/"}
# Clients combine the writes of plain keys only.
KIND_WEIGHTS = {"plain": 5, "document": 1, "counter": 1, "number": 2, "register": 1}
# The search for an order is exponential in this number.
CALLS_PER_KEY = 14
# Each patch removes its own member, so it fails if it runs again.
DOCUMENT = json.dumps(dict.fromkeys(range(1, CALLS_PER_KEY + 1), 0))
# For each mode: the bursts of a round, the calls of a burst, and the keys that they share.
MODES = {"alone": (2, 6, 1), "combined": (1, 24, 8)}


@dataclass(frozen=True)
class Fault:
    """What happens in a round. Without `seconds`, it lasts until the round ends."""

    # `proxy` affects the node that gets the write after `skip` others, `before` or `after` it applies that write.
    # `process` sends a signal to `node`, `after_ms` into the round. `network` delays all traffic by up to `seconds`.
    level: str
    kind: str
    when: str = ""
    seconds: float | None = None
    skip: int = 0
    node: str = ""
    after_ms: int = 0


def schedule(seed):
    """Returns the fault of each round. Each kind occurs, so that one seed is a useful test."""
    rng = random.Random(f"{seed} faults")
    sides = ("before", "after")

    def at_write(kind, when, seconds=None):
        return Fault("proxy", kind, when, seconds, skip=rng.randrange(4))

    def of_process(kind, seconds=None):
        return Fault("process", kind, seconds=seconds, node=f"node{rng.randint(1, 3)}", after_ms=rng.randrange(80))

    faults = [
        Fault("network", "healthy"),
        *(Fault("network", "slow", seconds=seconds) for seconds in (0.02, 0.15)),
        *(at_write("kill", when) for when in sides),
        *(at_write("freeze", when, rng.uniform(0.1, 0.6)) for when in sides),
        of_process("kill"),
        of_process("freeze", rng.uniform(0.1, 0.6)),
        # Only this one lasts until calls time out.
        rng.choice([at_write("freeze", "before"), at_write("freeze", "after"), of_process("freeze")]),
    ]
    rng.shuffle(faults)
    return faults


@dataclass
class Key:
    name: str
    kind: str
    calls: int = 0

    @property
    def model_kind(self):
        return KINDS[self.kind][0]


class Program:
    """Each write has its own value, and increments are powers of 4, so a result shows how often each has applied."""

    def __init__(self, seed, mode, prefix):
        self._rng, self._prefix = random.Random(f"{seed} {mode}"), prefix
        self._bursts, self._calls, width = MODES[mode]
        self.keys = []
        self._active = [self._new_key() for _ in range(width)]

    def next_round(self):
        """Returns lists of concurrent calls. A list starts when the previous one has ended."""
        return [self._burst() for _ in range(self._bursts)]

    def _new_key(self):
        kind = self._choose(KIND_WEIGHTS)
        self.keys.append(Key(f"{PREFIXES[KINDS[kind][0]]}{self._prefix}-{kind}-{len(self.keys)}", kind))
        return self.keys[-1]

    def _choose(self, weights):
        return self._rng.choices(list(weights), list(weights.values()))[0]

    def _burst(self):
        rng, calls, after_ms = self._rng, [], 0
        for _ in range(self._calls):
            slot = rng.randrange(len(self._active))
            if self._active[slot].calls == CALLS_PER_KEY:
                self._active[slot] = self._new_key()
            call = self._call(self._active[slot])
            if rng.random() < 0.15:
                after_ms += rng.randint(1, 40)
            if after_ms:
                call["after_ms"] = after_ms
            if rng.random() < 0.12:
                call["deadline_ms"] = round(2 ** rng.uniform(0, 9))
            calls.append(call)
        return calls

    def _call(self, key):
        key.calls += 1
        op = self._choose(KINDS[key.kind][1])
        call = {"op": op, "key": key.name}
        if op == "put":
            call["value"] = str(key.calls * 4 ** (CALLS_PER_KEY + 1))
        elif op in ("increment", "update"):
            call["by"] = 4**key.calls
        elif op == "patch":
            call["patch"] = [
                {"op": "remove", "path": f"/{key.calls}"},
                {"op": "add", "path": "/last", "value": key.calls},
            ]
        if key.kind == "register" and op != "get" and self._rng.random() < 0.6:
            call["only_if"] = self._rng.choice(["absent", "present"]) if op == "put" else "present"
        return call
