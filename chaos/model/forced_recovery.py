#!/usr/bin/env python3
"""Randomized model of forced recovery (see docs/internals/strong-consistency.md).

Usage: forced_recovery.py [SCHEDULES] [VARIANT...]

The model checks the design, not the Rust code. Each variant other than `ok` breaks one rule to show that the rule is
needed. The exit status is 1 if `ok` has a violation or another variant has none.

Three nodes own one partition. Each has an acceptor, a replica and a proposer, and learns of a recovery at its own time.
Tasks interleave between any two remote steps, and any request may be lost. One disk may be lost at a time, or several
at once in a disaster: a majority is wiped, or all nodes are restored from snapshots of different ages. The operator
forces a recovery after each disaster, and also when none is needed. The model counts these violations:

  revision  a write is acknowledged with a revision that does not exceed all revisions seen before it started
  lost      a read misses a write that was acknowledged or read. A disaster excuses the writes that no remaining
            replica has stored
  stuck     a key cannot be read after the last recovery, although no request is lost any more

It assumes that the wall clock advances faster than revisions do, that a lost disk never returns, and that no disaster
strikes during a recovery. It has no transactions, deletes or changes of owners. Sets of revisions are bit masks.
"""

import copy
import itertools
import random
import sys
from dataclasses import dataclass, field, replace

VARIANTS = {
    "ok": "the implemented protocol",
    "no-jump": "revisions continue from the highest one that remains",
    "no-preemption": "acceptors keep accepting the ballots of the old generation",
    "majority": "a generation starts with the promises of a majority",
    "empty-register": "a generation always starts from an empty register",
    "no-filler": "lost revisions are not stored as writes without effect",
    "one-prepare": "the stored revisions come from the first promises",
}
NODES, KEYS, STEPS, SETTLE_STEPS = range(3), "ab", 400, 150
# The key of the write without effect that carries the lost revisions.
FILLER = "filler"


def up_to(revision):
    return (2 << revision) - 2


@dataclass(frozen=True)
class Register:
    # ((generation, number, proposer), round)
    stamp: tuple = ((-1, 0, 0), 0)
    revision: int = 0
    voters: dict = field(default_factory=dict)
    voters_chosen: bool = False
    # For each key, the revision of its latest change (or 0) and all its revisions that must still be stored.
    pending: dict = field(default_factory=dict)

    @property
    def generation(self):
        return self.stamp[0][0]

    def has_quorum(self, voters):
        return sum(self.voters.get(node) == voter for node, voter in voters.items() if voter) > len(self.voters) // 2


@dataclass
class Disk:
    voter: int = 0
    promised: tuple = (0, 0, 0)
    accepted: Register = Register()
    complete: bool = False
    clock: int = 0
    # For each key, the revision of its value (or 0) and its context.
    keys: dict = field(default_factory=dict)

    def state(self, key):
        version, context = self.keys.get(key, (0, 0))
        return version, context | self.clock

    def store(self, states, revisions):
        self.keys.update({key: merge(self.state(key), state) for key, state in states.items()})
        self.clock |= revisions


def merge(one, other):
    """Keep a version unless the other state has seen it and no longer has it."""
    kept = (mine for (mine, _), (theirs, seen) in [(one, other), (other, one)] if mine == theirs or not seen >> mine & 1)
    return max(kept, default=0), one[1] | other[1]


class Cluster:
    def __init__(self, variant, rng):
        self.variant, self.rng, self.ids = variant, rng, itertools.count(1)
        self.disks = [Disk(complete=True) for _ in NODES]
        self.snapshots = {}
        self.now, self.loss = 0, rng.choice([0.05, 0.3])
        # The newest generation, whether its layout is still being applied, and what each node knows of both.
        self.generation, self.is_starting, self.views = 0, True, [(0, True) for _ in NODES]
        self.needs_recovery = False
        # The nodes that have acknowledged each store in progress.
        self.tallies = []
        # (node, speed, generator)
        self.tasks = []
        # What clients have observed: the lowest revision that each key may still have, and the highest of all.
        self.floor, self.highest_seen = dict.fromkeys(KEYS, 0), 0
        self.violations = set()
        for node in NODES:
            self.spawn(node, self.propose(node))

    def spawn(self, node, task):
        self.tasks.append((node, self.rng.choice([1, 1, 5]), task))

    def delay(self):
        """Wait for a remote step, sometimes for as long as several rounds take."""
        return itertools.repeat(None, self.rng.randrange(1, 20) if self.rng.random() < self.loss else 1)

    def reached(self, first=None):
        """Return the nodes that a request reaches, in order. A node's request to itself arrives first."""
        others = [node for node in self.rng.sample(NODES, 3) if node != first and self.rng.random() >= self.loss]
        return others if first is None else [first, *others]

    def vote(self, node, ballot, register=None):
        """Promise `ballot` and accept `register`, or return False (acceptor rule)."""
        disk = self.disks[node]
        is_exempt = self.variant == "no-preemption" and ballot[0] == disk.accepted.generation < disk.promised[0]
        if (ballot < disk.promised and not is_exempt) or (register and register.stamp < disk.accepted.stamp):
            return False
        disk.voter, disk.promised = disk.voter or next(self.ids), max(ballot, disk.promised)
        disk.accepted = register or disk.accepted
        return True

    def prepare(self, me, ballot):
        """Return the register to continue from, or None (prepare rule and generation rule)."""
        generation, is_starting = self.views[me]
        for is_last in (False, True):
            voters, highest, stored, are_complete = {}, Register(), 0, True
            for node in self.reached(me):
                if not self.vote(node, ballot):
                    return None
                disk = self.disks[node]
                voters[node], stored, are_complete = disk.voter, stored | disk.clock, are_complete and disk.complete
                highest = max(highest, disk.accepted, key=lambda register: register.stamp)
                yield from self.delay()
                if highest.generation == generation and highest.has_quorum(voters):
                    return replace(highest, stamp=(ballot, 0))
            has_all = len(voters) >= (2 if self.variant == "majority" else 3)
            if not (is_starting and highest.generation < generation and has_all and are_complete):
                return None
            if is_last or not highest.voters or self.variant == "one-prepare":
                return replace(self.first_register(highest, stored, voters, generation), stamp=(ballot, 0))

    def first_register(self, highest, stored, voters, base_revision):
        """Mirrors `first_register` in src/core/node/strong/consensus/voters.rs."""
        last_stored, pending = max(stored.bit_length() - 1, 0), dict(highest.pending)
        if self.variant == "empty-register":
            pending = {}
        if not highest.has_quorum(voters):
            is_outdated = highest.revision < last_stored
            pending = {key: write for key, write in pending.items() if not is_outdated and not stored >> write[0] & 1}
        revision = max(highest.revision, last_stored, 0 if self.variant == "no-jump" else base_revision)
        lost = up_to(revision) & ~stored
        for _, revisions in pending.values():
            lost &= ~revisions
        if lost and self.variant != "no-filler":
            pending[FILLER, base_revision] = 0, lost
        return Register(revision=revision, voters=voters, pending=pending)

    def propose(self, me):
        """Run rounds, each with at most one write, and win a ballot first if necessary (round rule)."""
        proposer, register, stored, responders = next(self.ids), None, [], {}
        while True:
            yield
            if register is None or register.generation != self.views[me][0]:
                # One node at a time is the preferred proposer, and the others rarely compete.
                if me != self.now // 60 % 3 and self.rng.random() >= self.loss / 2:
                    continue
                ballot = self.views[me][0], self.disks[me].promised[1] + 1, proposer
                register, responders = (yield from self.prepare(me, ballot)), {}
                stored = []
                if register is None:
                    continue
            ballot, number = register.stamp
            pending, revision, seen_before = dict(register.pending), register.revision, self.highest_seen
            for key, (change, revisions) in register.pending.items():
                for done in stored:
                    change, revisions = 0 if done >> change & 1 else change, revisions & ~done
                pending[key] = change, revisions
            pending, stored[:] = {key: write for key, write in pending.items() if write[1]}, []
            key = self.rng.choice(KEYS) if self.loss and self.rng.random() < 0.5 else None
            if key:
                revision += 1
                pending[key] = revision, pending.get(key, (0, 0))[1] | 1 << revision
            voters = next_voters(register.voters, responders) if number else register.voters
            are_chosen = voters == register.voters if number else register.voters_chosen
            proposed, responders = Register((ballot, number + 1), revision, voters, are_chosen, pending), {}
            for node in self.reached(me):
                if self.vote(node, ballot, proposed):
                    responders[node] = self.disks[node].voter
                yield
            register = proposed if proposed.has_quorum(responders) else None
            if register:
                for write in pending.items():
                    self.spawn(me, self.replicate(*write, stored))
                if key and revision <= seen_before:
                    self.violations.add("revision")
                if key:
                    self.observe(key, revision)

    def replicate(self, key, write, stored):
        """Store a chosen write, and report it in `stored` once a majority has it (pending-write rule)."""
        (change, revisions), tally = write, set()
        self.tallies.append(tally)
        for node in self.reached():
            yield from self.delay()
            self.disks[node].store({key: (change, up_to(change) | revisions)} if change else {}, revisions)
            tally.add(node)
            if len(tally) == 2:
                stored.append(revisions)

    def read(self, key):
        """Return whether the responses prove a value (quorum-read rule and coverage rule), and check that value."""
        floor, reports, state = self.floor[key], {}, (0, 0)
        for node in self.reached():
            disk = self.disks[node]
            reports[node] = disk.voter, disk.promised[0], disk.accepted
            state = merge(state, disk.state(key)) if disk.complete else state
            yield
            highest = max((register for *_, register in reports.values()), key=lambda register: register.stamp)
            current = {node: voter for node, (voter, promised, _) in reports.items() if promised <= highest.generation}
            if not highest.has_quorum(current):
                continue
            version, covered = highest.pending.get(key, (0, 0))[0], state[1]
            same_stamp = {node: voter for node, voter in current.items() if reports[node][2].stamp == highest.stamp}
            if not (version and highest.has_quorum(same_stamp)):
                for other, (change, revisions) in highest.pending.items():
                    covered |= revisions if other != key or not change else 0
                if up_to(highest.revision) & ~covered:
                    continue
                version = state[0]
            if version < floor:
                self.violations.add("lost")
            self.observe(key, version)
            return True
        return False

    def observe(self, key, revision):
        self.floor[key], self.highest_seen = max(self.floor[key], revision), max(self.highest_seen, revision)

    def is_voter(self, node):
        register, voter = self.disks[node].accepted, self.disks[node].voter
        is_named = len(register.voters) == 3 and register.voters[node] == voter
        return is_named and register.voters_chosen and register.generation == self.generation

    def is_healthy(self):
        return all(self.disks[node].complete and self.is_voter(node) for node in NODES)

    def lose(self, node, disk):
        """Restart a node on another disk. Its earlier votes and acknowledgements no longer count (lost-vote rule)."""
        self.disks[node] = replace(disk, voter=0, complete=False)
        self.views[node] = self.generation, self.is_starting
        self.tasks = [task for task in self.tasks if task[0] != node]
        self.spawn(node, self.propose(node))
        for tally in self.tallies:
            tally.discard(node)

    def disaster(self):
        is_restore = len(self.snapshots) == 3
        for node in NODES if is_restore else self.rng.sample(NODES, 2):
            self.lose(node, self.snapshots[node] if is_restore else Disk())
        # Requests in progress fail, because their connections break.
        self.tasks = []
        for node in NODES:
            self.spawn(node, self.propose(node))
        self.floor = {key: min(self.floor[key], max(disk.state(key)[0] for disk in self.disks)) for key in KEYS}
        self.snapshots, self.needs_recovery = {}, True

    def recover(self):
        self.generation, self.is_starting, self.needs_recovery, self.snapshots = self.now, True, False, {}

    def repair(self, node):
        """Run anti-entropy with one node, or bootstrap from all."""
        disk = self.disks[node]
        for source in [self.rng.choice(self.disks)] if disk.complete else self.disks:
            disk.store({key: source.state(key) for key in KEYS}, source.clock)
        disk.complete = True

    def step(self):
        self.now += 1
        node, action = self.rng.choice(NODES), self.rng.random()
        self.is_starting = self.is_starting and not self.is_healthy()
        if action < 0.05 or not self.loss:
            self.views[node] = self.generation, self.is_starting
        if action < 0.02 or (action > 0.9 and not self.disks[node].complete) or (action > 0.5 and not self.loss):
            self.repair(node)
        elif action < 0.15:
            self.spawn(node, self.read(self.rng.choice(KEYS)))
        if self.loss:
            self.inject_fault(node)
        for _ in range(3):
            [task] = self.rng.choices(self.tasks, [speed for _, speed, _ in self.tasks])
            if next(task[2], True):
                self.tasks.remove(task)

    def inject_fault(self, node):
        action = self.rng.random()
        if self.needs_recovery:
            if action < 0.1:
                self.recover()
        elif action < 0.005 and self.is_healthy():
            self.lose(node, Disk())
        elif self.is_starting:
            pass
        elif action < 0.015:
            self.disaster()
        elif action < 0.05:
            self.recover()
        elif action < 0.15:
            self.snapshots[node] = copy.deepcopy(self.disks[node])

    def run(self):
        for _ in range(STEPS):
            self.step()
        self.loss = 0
        if self.needs_recovery:
            self.recover()
        for _ in range(SETTLE_STEPS):
            self.step()
        if not all(finish(self.read(key)) for key in KEYS):
            self.violations.add("stuck")
        return self.violations


def next_voters(voters, responders):
    """Remove one voter that has lost its votes, or add one (one-voter rule)."""
    for node, voter in voters.items():
        if responders.get(node, voter) != voter and len(voters) > 1:
            return {other: voters[other] for other in voters if other != node}
    return {**voters, **dict(itertools.islice((item for item in responders.items() if item[0] not in voters), 1))}


def finish(task):
    try:
        while True:
            next(task)
    except StopIteration as ended:
        return ended.value


def with_chosen_write(variant, acceptors):
    """Return a cluster in which `acceptors` have chosen a write that is not stored yet, and a recovery has begun."""
    cluster, ballot = Cluster(variant, random.Random(0)), (0, 1, 1)
    cluster.loss, cluster.floor["a"], cluster.views[0] = 0, 1, (10, True)
    for node in NODES:
        cluster.vote(node, ballot)
    chosen = Register((ballot, 1), 1, {node: cluster.disks[node].voter for node in NODES}, True, {"a": (1, up_to(1))})
    for node in acceptors:
        cluster.vote(node, ballot, chosen)
    return cluster, chosen


def read_after(cluster, first):
    """Start a generation with the register `first`, read the write, and return the violations."""
    cluster.reached = lambda: reversed(NODES)
    for node in NODES:
        cluster.vote(node, first.stamp[0], first)
    for write in first.pending.items():
        finish(cluster.replicate(*write, []))
    return cluster.violations if finish(cluster.read("a")) else {"stuck"}


def store_between_promises(variant):
    """A write is stored and leaves the register while the promises are collected."""
    cluster, chosen = with_chosen_write(variant, NODES)
    cluster.reached = lambda first: NODES
    preparing, ballot = cluster.prepare(0, (10, 2, 2)), chosen.stamp[0]
    for node in 0, 1:
        next(preparing)
        cluster.disks[node].store({"a": (1, up_to(1))}, up_to(1))
    assert cluster.vote(2, ballot, replace(chosen, stamp=(ballot, 2), pending={}))
    return read_after(cluster, finish(preparing))


def miss_the_only_copy(variant):
    """One acceptor of a write loses its disk, and the other is unreachable."""
    cluster, _ = with_chosen_write(variant, [1, 2])
    cluster.lose(1, Disk())
    cluster.repair(1)
    cluster.reached = lambda first: [0, 1]
    first = finish(cluster.prepare(0, (10, 2, 2)))
    return read_after(cluster, first) if first else set()


def main():
    schedules = int(sys.argv[1]) if len(sys.argv) > 1 else 300
    as_expected = True
    for variant in sys.argv[2:] or VARIANTS:
        counts = {"revision": 0, "lost": 0, "stuck": 0}
        runs = [Cluster(variant, random.Random(seed)).run() for seed in range(schedules)]
        # These two schedules are too rare for the random search.
        runs += [store_between_promises(variant), miss_the_only_copy(variant)]
        for violation in itertools.chain(*runs):
            counts[violation] += 1
        print(f"{variant:15} {counts}  {VARIANTS[variant]}", flush=True)
        as_expected &= any(counts.values()) != (variant == "ok")
    return 0 if as_expected else 1


if __name__ == "__main__":
    sys.exit(main())
