"""Generates and shrinks the programs of the model test. A program is a list of steps, which are plain data."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import Any

from model import COUNTER, EVENTUAL, MAX_INLINE_BYTES, MAX_METADATA_FIELDS, STRONG

QUOTA_BYTES = 128 << 10
NAMESPACES: dict[str, dict[str, Any]] = {
    "eventual/": {},
    "strong/": {"consistency": "strong"},
    "partition/": {"consistency": "strong", "partition_segments": 1},
    "history/": {"consistency": "strong", "history_ms": 3_600_000},
    "counter/": {"type": "counter"},
    "quota/": {"max_bytes": QUOTA_BYTES},
    "strong-quota/": {"consistency": "strong", "max_bytes": QUOTA_BYTES},
}
MAX_KEY_BYTES = 1024
MAX_OPERATIONS = 1000
MAX_TRANSACTION_KEYS = 128
MAX_RESPONSE_VALUE_BYTES = 16 << 20

# Each has another size in JSON: as it is, escaped with two or six bytes, several bytes per character, or base64.
FILLS = [b"x", b'"', b"\0", "é€".encode(), b"\xff\xfe"]
NAMES = [b"a", b"b", b"a/../b", b"%2F +?#", b"\0\n", b"\xff", "é\u2028".encode()]
SMALL_SIZES = [0, 1, 100, 4 << 10, (4 << 10) + 1]
LARGE_SIZES = [32 << 10, (64 << 10) + 1, QUOTA_BYTES, MAX_INLINE_BYTES - 1, MAX_INLINE_BYTES, MAX_INLINE_BYTES + 1]
# The byte that fills a response, its size in JSON, the room that remains, and the number of random operations.
FULL_RESPONSES = [(b"x", 1, 0, 0), (b"\0", 6, 50, 30), (b"x", 1, 5, 0), (b'"', 2, 5000, 30), (b"x", 1, 1, 30)]

Step = dict[str, Any]


@dataclass(frozen=True)
class Key:
    """A key of one run. With `length`, it is padded to that many bytes."""

    namespace: str
    name: bytes
    length: int = 0

    @property
    def kind(self) -> str:
        settings = NAMESPACES[self.namespace]
        return COUNTER if "type" in settings else STRONG if "consistency" in settings else EVENTUAL

    def of(self, run: str) -> bytes:
        return (f"{self.namespace}{run}/".encode() + self.name).ljust(self.length, b"k")


@dataclass(frozen=True)
class Blob:
    """Stands for a long value, so that a program can be printed."""

    size: int
    fill: bytes = b"x"
    start: bytes = b""
    end: bytes = b""

    def __bytes__(self) -> bytes:
        text = self.start + self.fill * (self.size // len(self.fill) + 1)
        return text[: self.size - len(self.end)] + self.end


class Generator:
    def __init__(self, seed: int) -> None:
        self.seed, self.random = seed, Random(seed)
        # Few keys, so that operations meet.
        self.keys = [self.new_key(namespace) for namespace in [*NAMESPACES, "eventual/", "strong/"]]
        self.strong_keys = [key for key in self.keys if key.kind == STRONG]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def new_key(self, namespace: str) -> Key:
        return Key(namespace, self.random.choice(NAMES), self.random.choice([0, 0, 0, 0, MAX_KEY_BYTES]))

    def program(self, steps: int) -> list[Step]:
        makers = [self.single, self.batch, self.transaction, self.interactive, self.lock, self.expiry, self.long_list]
        program = [make() for make in self.random.choices(makers, [30, 25, 20, 8, 6, 2, 2], k=steps)]
        at = self.random.randrange(steps)
        program[at:at] = self.full_response() if self.seed % 3 else self.writes_after_full_response()
        return program

    def value(self) -> bytes | Blob:
        number = self.random.randrange(1000)
        size = self.random.choice(LARGE_SIZES if self.chance(0.15) else SMALL_SIZES)
        if self.chance(0.3):
            return b"%d" % self.random.choice([number, -number, 2**63 - 1, -(2**63), 2**63])
        if self.chance(0.5):
            return Blob(max(size, 30), b"x", b'{"n":%d,"pad":"' % number, b'"}')
        return Blob(size, self.random.choice(FILLS), b"v%d" % number)

    def operation(self, key: Key, *, conditions: bool = True) -> Step:
        choice = self.random.choice
        name = choice(["get", "get", "put", "put", "put", "increment", "increment", "patch", "delete", "touch"])
        if key.kind == COUNTER and self.chance(0.6):
            name = "increment"
        op: Step = {"op": name, "key": key}
        if name == "put":
            op["value"] = self.value()
            if self.chance(0.3):
                op["content_type"] = "text/x-model"
            if self.chance(0.3):
                fields = choice([1, 1, 1, MAX_METADATA_FIELDS, MAX_METADATA_FIELDS + (key.kind != COUNTER)])
                op["metadata"] = {f"m{number}": '"\\' for number in range(fields)}
        elif name == "increment":
            op["by"] = choice([1, 1, 1, -3, 0, 2**63 - 1, -(2**63)])
            if self.chance(0.3):
                op["field"] = choice(["/n", "/other", "/pad"])
        elif name == "patch":
            step = {"op": choice(["add", "test", "remove"]), "path": choice(["/n", "/other"]), "value": 1}
            op["value"] = json.dumps(choice([{"n": 1}, {"n": None}, {"other": 2}, [step]]), separators=(",", ":"))
        if name == "touch":
            op["ttl"] = choice(["1h", "none"])
        elif name in ("put", "increment", "patch") and self.chance(0.3):
            op["ttl"] = choice(["1h", "none", "keep"])
        if conditions and key.kind != COUNTER and name in ("put", "delete", "patch") and self.chance(0.4):
            # A number selects a token by its age: 0 is the last one that the client has got for the key.
            tags = [("if_match", "*"), ("if_none_match", "*"), ("if_match", 0), ("if_match", 0), ("if_match", 2)]
            field, tag = choice(tags if name == "patch" else [*tags, ("context", 0), ("context", 2)])
            op[field] = tag
        return op

    def operations(self, keys: list[Key], most: int, *, conditions: bool = True) -> list[Step]:
        keys = self.random.sample(keys, self.random.randint(1, len(keys)))
        count = self.random.randint(1, most)
        return [self.operation(self.random.choice(keys), conditions=conditions) for _ in range(count)]

    def sends(self) -> int:
        """Returns how often a request is sent with one idempotency key. 0 stands for once, without a key."""
        return self.random.choice([0, 0, 0, 1, 2])

    def single(self) -> Step:
        key = Key("eventual/", b"", MAX_KEY_BYTES + 1) if self.chance(0.02) else self.random.choice(self.keys)
        return {"step": "single", "ops": [self.operation(key)], "sends": self.sends()}

    def batch(self) -> Step:
        return {"step": "batch", "ops": self.operations(self.keys, 12), "sends": self.sends()}

    def transaction(self) -> Step:
        keys = self.keys if self.chance(0.05) else self.strong_keys
        comparisons = [
            {
                "key": self.random.choice(keys),
                **self.random.choice([{"exists": True}, {"exists": False}, {"value": "1"}]),
            }
            for _ in range(self.random.choice([0, 0, 1, 2]))
        ]
        branches = {name: self.operations(keys, 4, conditions=False) for name in ("ops", "else")}
        return {"step": "transaction", "if": comparisons, **branches, "sends": self.sends()}

    def interactive(self) -> Step:
        ops = self.operations(self.strong_keys, 6, conditions=False)
        return {"step": "interactive", "ops": ops, "end": self.random.choice(["commit", "commit", "rollback"])}

    def lock(self) -> Step:
        key = self.random.choice([key for key in self.strong_keys if not key.length] or [Key("strong/", b"lock")])
        return {"step": self.random.choice(["acquire", "release"]), "key": key}

    def expiry(self) -> Step:
        return {"step": "expire", "key": self.random.choice([key for key in self.keys if key.kind != COUNTER])}

    def long_list(self) -> Step:
        """Returns a batch or a transaction at the limit of its length, or just beyond it."""
        extra = self.random.randint(0, 1)
        if self.chance(0.5):
            absent = [{"op": "get", "key": Key("eventual/", b"%d" % n)} for n in range(MAX_OPERATIONS - 1 + extra)]
            return {"step": "batch", "ops": [self.operation(self.random.choice(self.keys)), *absent], "sends": 0}
        keys = [Key("partition/", b"%d" % number) for number in range(MAX_TRANSACTION_KEYS + extra)]
        ops = [{"op": "increment", "key": key} for key in keys]
        return {"step": "transaction", "if": [], "ops": ops, "else": [], "sends": self.sends()}

    def writes_after_full_response(self) -> list[Step]:
        """Returns steps that end with a batch on one key, whose writes run once the response is exactly full."""
        key = Key(self.random.choice(["eventual/", "strong/", "history/"]), b"filler")
        put = {"op": "put", "key": key, "value": Blob(MAX_INLINE_BYTES, b"x", b'{"n":10,"pad":"', b'"}')}
        gets = [{"op": "get", "key": key}] * (MAX_RESPONSE_VALUE_BYTES // MAX_INLINE_BYTES)
        writes = [{"op": "patch", "key": key, "value": '{"n":20}'}, {"op": "increment", "key": key, "field": "/n"}]
        return [{"step": "single", "ops": [put], "sends": 0}, {"step": "batch", "ops": gets + writes, "sends": 0}]

    def full_response(self) -> list[Step]:
        """Returns steps that end with a batch whose response has a few bytes of room for its random operations."""
        fill, expansion, room, others = FULL_RESPONSES[self.seed % len(FULL_RESPONSES)]
        size = (1 << 20) // expansion
        sizes = [size] * 15 + [size - room // expansion]
        keys = [Key("eventual/", b"filler%d" % number) for number in range(len(sizes))]
        puts = [{"op": "put", "key": key, "value": Blob(size, fill)} for key, size in zip(keys, sizes, strict=True)]
        ops = [self.operation(self.random.choice(self.keys)) for _ in range(others)]
        for namespace in NAMESPACES:
            # These return no value, and delay the increments until the gets have filled the response.
            names = ["delete"] * self.random.randrange(20) + ["increment"] * 2
            ops += [{"op": name, "key": Key(namespace, b"sum")} for name in names]
        at = self.random.randint(0, others)
        ops[at:at] = [{"op": "get", "key": key} for key in keys]
        stores = [{"step": "single", "ops": [put], "sends": 0} for put in puts]
        return [*stores, {"step": "batch", "ops": ops, "sends": self.random.choice([0, 0, 0, 2])}]


def shrink(program: list[Step], fails: Callable[[list[Step]], bool], attempts: int) -> list[Step]:
    """Removes steps and operations for as long as the program fails, within a number of attempts."""
    while True:
        for candidate in _smaller(program):
            if attempts == 0:
                return program
            attempts -= 1
            if fails(candidate):
                program = candidate
                break
        else:
            return program


def _smaller(program: list[Step]) -> Iterator[list[Step]]:
    yield from _without_a_part(program)
    for index, step in enumerate(program):
        for ops in _without_a_part(step.get("ops", [])):
            yield [*program[:index], {**step, "ops": ops}, *program[index + 1 :]]


def _without_a_part(items: list[Step]) -> Iterator[list[Step]]:
    length = len(items) // 2
    while length:
        for start in range(0, len(items), length):
            yield items[:start] + items[start + length :]
        length //= 2
