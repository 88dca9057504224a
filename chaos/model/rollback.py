#!/usr/bin/env python3
"""Randomized model of rollback detection (see docs/internals/rollback.md).

Usage: rollback.py [SCHEDULES]

Three nodes store each write on two of them. Any node may stop and start, and node 0 may be reverted to a snapshot of
its disk, including the empty first-day directory. Positions reach the peers at once, and a node has heard from every
running peer before it serves a strict read. The model counts these violations:

  lost   two writes have the same dot, so replicas discard one of them
  stale  a strict read misses a write although a running node has it
  false  a node bootstraps although its disk was never reverted
"""

import copy
import random
import sys
from dataclasses import dataclass, field

VARIANTS = {
    "ok": "a new actor at every start; every running peer checks the run and the position",
    "keep-actor": "a restart keeps the actor",
    "no-check": "peers record nothing",
    "no-position": "peers record only the run",
    "no-history": "the node compares only its current position with the record",
    "one-peer": "the node asks only one peer",
}
NODES, STEPS = range(3), 60


@dataclass
class Disk:
    actor: int = 0
    counter: int = 0
    # The log, as (dot, write) pairs. Its length is the position.
    log: list = field(default_factory=list)
    run: int = 0
    # The position at which each earlier run ended.
    ended: dict = field(default_factory=dict)
    # The latest (run, position) of each peer.
    records: dict = field(default_factory=dict)
    complete: bool = True


class Cluster:
    def __init__(self, variant, rng):
        self.variant, self.rng = variant, rng
        self.disks = [Disk() for _ in NODES]
        self.snapshot, self.reverted = Disk(), False
        self.running = set()
        # The (node, peer) pairs in which the node has checked the peer's record during its current run.
        self.checked = set()
        self.last_id, self.dots, self.acknowledged, self.violations = 0, set(), set(), set()

    def new_id(self):
        self.last_id += 1
        return self.last_id

    def start(self, node):
        disk = self.disks[node]
        disk.ended[disk.run] = len(disk.log)
        disk.run = self.new_id()
        if self.variant != "keep-actor" or disk.actor == 0:
            disk.actor, disk.counter = self.new_id(), 0
        peers = sorted(self.running)
        self.running.add(node)
        for peer in peers:
            self.check(peer, node)
            self.check(node, peer, is_asked=self.variant != "one-peer" or peer == peers[0])
        self.announce()

    def stop(self, node):
        self.running.discard(node)
        self.checked = {pair for pair in self.checked if pair[0] != node}

    def contains(self, disk, run, position):
        if self.variant == "no-history":
            return len(disk.log) >= position
        if self.variant == "no-position":
            position = 0
        return run == disk.run or disk.ended.get(run, -1) >= position

    def check(self, node, peer, is_asked=True):
        disk, record = self.disks[node], self.disks[peer].records.get(node)
        if is_asked and record and not self.contains(disk, *record):
            if node != 0 or not self.reverted:
                self.violations.add("false")
            disk.complete = False
        self.checked.add((node, peer))

    def announce(self):
        for node, peer in self.checked:
            if peer in self.running and self.variant != "no-check":
                self.disks[peer].records[node] = (self.disks[node].run, len(self.disks[node].log))

    def write(self, replicas):
        disk, write = self.disks[replicas[0]], self.new_id()
        disk.counter += 1
        dot = (disk.actor, disk.counter)
        if dot in self.dots:
            self.violations.add("lost")
        self.dots.add(dot)
        for node in replicas:
            self.disks[node].log.append((dot, write))
        if len(replicas) > 1:
            self.acknowledged.add(write)
        self.announce()

    def writes(self, nodes):
        return {write for node in nodes for _, write in self.disks[node].log}

    def read(self, replicas):
        if all(self.disks[node].complete for node in replicas):
            if (self.acknowledged & self.writes(self.running)) - self.writes(replicas):
                self.violations.add("stale")

    def bootstrap(self, node):
        disk = self.disks[node]
        if not disk.complete and len(self.running) == len(NODES):
            for peer in NODES:
                disk.log.extend([entry for entry in self.disks[peer].log if entry not in disk.log])
            disk.complete = True
            self.announce()

    def step(self):
        node, action = self.rng.choice(NODES), self.rng.random()
        some = self.rng.sample(sorted(self.running), min(2, len(self.running)))
        if action < 0.3:
            if node not in self.running:
                self.start(node)
        elif action < 0.4:
            self.stop(node)
        elif action < 0.45:
            self.snapshot = copy.deepcopy(self.disks[0])
        elif action < 0.5:
            self.stop(0)
            self.disks[0], self.reverted = copy.deepcopy(self.snapshot), True
        elif action < 0.55:
            self.bootstrap(node)
        elif action < 0.8 and some:
            self.write(some)
        elif len(some) == 2:
            self.read(some)


def main():
    schedules = int(sys.argv[1]) if len(sys.argv) > 1 else 2000
    as_expected = True
    for variant, description in VARIANTS.items():
        counts = {"lost": 0, "stale": 0, "false": 0}
        for seed in range(schedules):
            cluster = Cluster(variant, random.Random(seed))
            for _ in range(STEPS):
                cluster.step()
            for violation in cluster.violations:
                counts[violation] += 1
        print(f"{variant:12} {counts}  {description}")
        as_expected &= any(counts.values()) != (variant == "ok")
    return 0 if as_expected else 1


if __name__ == "__main__":
    sys.exit(main())
