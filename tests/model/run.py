"""Sends a program to real nodes, and compares each response and the final state with the model."""

from __future__ import annotations

import json
import re
import time
from base64 import b64decode, b64encode
from collections import Counter, defaultdict, deque
from dataclasses import replace
from http.client import HTTPConnection
from itertools import cycle
from typing import Any
from urllib.parse import quote, urlsplit
from uuid import uuid4

from model import COUNTER, EVENTUAL, LOCK, MAX_INLINE_BYTES, STRONG, Result, State, Value, apply
from programs import (
    MAX_KEY_BYTES,
    MAX_OPERATIONS,
    MAX_RESPONSE_VALUE_BYTES,
    MAX_TRANSACTION_KEYS,
    NAMESPACES,
    Blob,
    Key,
    Step,
)

MAX_TRANSACTION_BYTES = 4 << 20
MAX_SMALL_RECORD_BYTES = 32 << 10
TAGS = {"context": "Dunlin-Context", "if_match": "If-Match", "if_none_match": "If-None-Match"}
TOO_LARGE_RESULTS = [("value_too_large", "patch"), ("value_too_large", "increment")]
LOGGED_REQUESTS = 20
HOLDER = "model"

# Every response is converted to the form of a result in a batch, with the value as bytes in `data`.
Observed = dict[str, Any]


class Nodes:
    """Sends each request to the next node."""

    def __init__(self, urls: list[str]) -> None:
        self.hosts = cycle(urlsplit(url).netloc for url in urls)
        self.recent: deque[str] = deque(maxlen=LOGGED_REQUESTS)

    def send(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Observed:
        connection = HTTPConnection(next(self.hosts), timeout=120)
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers or {})
            response = connection.getresponse()
            data, fields = response.read(), {name.lower(): value for name, value in response.getheaders()}
        finally:
            connection.close()
        statuses = re.findall(rb'\{"status":(\d+)', data)[:100]
        outcome = f"{response.status} {b' '.join(statuses).decode()}"
        self.recent.append(f"{method} {path[:80]} {str(headers or '')[:200]}: {outcome}")
        metadata = {name[12:]: value for name, value in fields.items() if name.startswith("dunlin-meta-")}
        return {
            "status": response.status,
            **({"problem": json.loads(data)} if response.status >= 400 else {"data": data}),
            "context": fields.get("dunlin-context"),
            "expires_at": fields.get("dunlin-expires-at"),
            "content_type": fields.get("content-type"),
            "metadata": metadata,
        }

    def pages(self, path: str) -> list[dict[str, Any]]:
        """Reads all pages of a listing or a history. These are reads, so they are repeated after a timeout."""
        pages, cursor = [], ""
        while True:
            page = json.loads(self.read(path + cursor)["data"])
            pages.append(page)
            if not page.get("more", "next" in page):
                return pages
            cursor = f"&cursor={page['next']}"

    def read(self, path: str, attempts: int = 10) -> Observed:
        observed = self.send("GET", path)
        return self.read(path, attempts - 1) if observed["status"] in (503, 504) and attempts else observed


def data_of(result: dict[str, Any], field: str = "value") -> bytes | None:
    if field + "_b64" in result:
        return b64decode(result[field + "_b64"])
    return result[field].encode() if field in result else None


def json_bytes(data: bytes) -> int:
    """Returns the size of a value in a JSON response."""
    try:
        return len(json.dumps(data.decode(), ensure_ascii=False).encode()) - 2
    except UnicodeDecodeError:
        return len(b64encode(data))


class Run:
    """One execution of a program, on keys of its own."""

    def __init__(self, nodes: Nodes, tally: Counter[str]) -> None:
        self.nodes, self.tally, self.id = nodes, tally, uuid4().hex[:8]
        self.states: dict[Key, State] = defaultdict(State)
        # The versions whose tokens the client has seen, oldest first.
        self.tokens: dict[Key, dict[int, str]] = defaultdict(dict)
        # Each value that a key has had, for comparison with its history.
        self.stored: dict[Key, list[bytes]] = defaultdict(list)
        # After a write with an unknown outcome, the model cannot say what a key holds.
        self.unknown: set[Key] = set()

    def execute(self, program: list[Step]) -> None:
        for step in program:
            try:
                getattr(self, step["step"])(step)
            except AssertionError as error:
                recent = "\n".join(self.nodes.recent)
                raise AssertionError(f"{error}\nin {str(step)[:2000]}\nafter these requests:\n{recent}") from None
        self.check_final_state()

    def single(self, step: Step) -> None:
        [op] = step["ops"]
        if op["op"] in ("increment", "touch"):
            self.transaction({**step, "if": [], "else": []})
            return
        op = self.resolve(op)
        headers = {TAGS[field]: tag for field, tag in self.tags(op).items()}
        headers |= {f"Dunlin-Meta-{name}": value for name, value in op.get("metadata", {}).items()}
        if op["op"] == "patch":
            headers["Content-Type"] = f"application/{'json' if op['value'][0] == '[' else 'merge'}-patch+json"
        elif "content_type" in op:
            headers["Content-Type"] = op["content_type"]
        path = self.path(op["key"]) + (f"?ttl={op['ttl']}" if "ttl" in op else "")
        outcomes: dict[int, Observed] = {}
        for header in idempotency_headers(step):
            observed = self.nodes.send(op["op"].upper(), path, op.get("value"), headers | header)
            self.check_list([op], [observed], outcomes if header else None, max_value_bytes=2**32)

    def batch(self, step: Step) -> None:
        ops = [self.resolve(op) for op in step["ops"]]
        body = {"ops": [self.encode(op) for op in ops]}
        outcomes: dict[int, Observed] = {}
        for header in idempotency_headers(step):
            response = self.nodes.send("POST", "/batch", body, header)
            if len(ops) > MAX_OPERATIONS or len(json.dumps(body)) > 16 << 20:
                assert response["status"] in (400, 413), response
            else:
                self.check_list(ops, self.results(response, ops), outcomes if header else None)

    def interactive(self, step: Step) -> None:
        begun = self.nodes.send("POST", "/transactions", {"ttl": "10m"})
        if self.is_transient(begun, []):
            return
        transaction = json.loads(begun["data"])["id"]
        ops = [self.resolve(op) for op in step["ops"]]
        keys = [op["key"] for op in ops]
        body = {"ops": [self.encode(op) for op in ops]}
        results = self.results(self.nodes.send("POST", "/batch", body, {"Dunlin-Transaction": transaction}), ops)
        inner = Run(self.nodes, self.tally)
        # A write of a lock may be refused as late as the commit, so only its effect is checked.
        locks = {key for key in keys if is_lock(self.states[key])}
        inner.id, inner.states, inner.unknown = self.id, self.states.copy(), self.unknown | locks
        inner.check_list(ops, results, None, in_transaction=True)
        ended = self.nodes.send("POST", f"/transactions/{transaction}/{step['end']}")
        # A commit may report a conflict without one, for example if its locks have timed out.
        self.tally["transient"] += ended["status"] == 409
        if ended["status"] == 409 or self.is_transient(ended, keys) or self.is_over_quota(ended, keys):
            self.nodes.send("DELETE", f"/transactions/{transaction}")
        elif (inner.unknown - locks).intersection(keys):
            self.unknown.update(keys)
        elif locks and ended["status"] == 422:
            self.nodes.send("DELETE", f"/transactions/{transaction}")
        else:
            assert ended["status"] == 200, ended
            if step["end"] == "commit":
                self.commit({key: inner.states[key] for key in keys})
                self.unknown.update(op["key"] for op in ops if op["op"] == "delete" and op["key"] in locks)

    def transaction(self, step: Step) -> None:
        then, otherwise = ([self.resolve(op) for op in step[name]] for name in ("ops", "else"))
        keys = [entry["key"] for entry in step["if"] + then + otherwise]
        lists = {"if": step["if"], "then": then, "else": otherwise}
        body = {name: [self.encode(entry) for entry in entries] for name, entries in lists.items()}
        first = None
        for header in idempotency_headers(step):
            response = self.nodes.send("POST", "/txn", body, header)
            if self.is_transient(response, keys):
                continue
            if self.unknown.intersection(keys):
                self.unknown.update(keys)
            elif first is not None:
                assert response["status"] == 200, f"a repeat got {response}"
                repeated = json.loads(response["data"])
                assert repeated["succeeded"] == first["succeeded"], "a repeat took the other branch"
                assert list(map(summary, repeated["results"])) == list(map(summary, first["results"])), "repeat"
            else:
                self.check_transaction(step["if"], then, otherwise, response, has_record=bool(header))
                first = json.loads(response["data"]) if response["status"] == 200 else None

    def acquire(self, step: Step) -> None:
        key, state = step["key"], self.states[step["key"]]
        response = self.lock_request("acquire", key, {"ttl": "1h"})
        if self.is_transient(response, [key]) or self.is_over_quota(response, [key]) or key in self.unknown:
            return
        assert response["status"] == (409 if state.values and not is_lock(state) else 200), response
        if not state.values:
            self.commit({key: state.store(Value(HOLDER.encode(), LOCK, expires=True))})

    def release(self, step: Step) -> None:
        key, state = step["key"], self.states[step["key"]]
        response = self.lock_request("release", key, {})
        if self.is_transient(response, [key]) or key in self.unknown:
            return
        is_held = is_lock(state)
        assert json.loads(response.get("data", "null")) == {"released": is_held}, response
        if is_held:
            self.states[key] = State((), state.writes)

    def expire(self, step: Step) -> None:
        key = step["key"]
        observed = self.nodes.send("PUT", self.path(key) + "?ttl=1ms", b"brief")
        self.check_list([{"op": "put", "key": key, "value": b"brief", "ttl": "1ms"}], [observed], None)
        if observed["status"] < 300:
            # The nodes share a clock, and agree on the cluster time to within milliseconds.
            time.sleep(0.2)
            self.states[key] = State((), self.states[key].writes)
            self.tokens[key].clear()

    def lock_request(self, action: str, key: Key, fields: dict[str, str]) -> Observed:
        return self.nodes.send("POST", f"/locks/{action}", self.encode({"key": key, "holder": HOLDER, **fields}))

    def path(self, key: Key) -> str:
        return "/kv/" + quote(key.of(self.id), safe="")

    def resolve(self, op: Step) -> Step:
        """Returns the operation for the model: with its value, and with versions for the ages of its tokens."""
        op = {name: bytes(value) if isinstance(value, Blob) else value for name, value in op.items()}
        versions = list(reversed(self.tokens[op["key"]]))
        for field in TAGS:
            if isinstance(age := op.get(field), int):
                op.pop(field)
                if versions:
                    op[field] = versions[min(age, len(versions) - 1)]
        return op

    def tags(self, op: Step) -> dict[str, str]:
        def text(field: str) -> str:
            token = self.tokens[op["key"]].get(op[field])
            return "*" if token is None else token if field == "context" else f'"{token}"'

        return {field: text(field) for field in TAGS if field in op}

    def encode(self, op: Step) -> dict[str, Any]:
        encoded = {**op, "key": op["key"].of(self.id), **self.tags(op)}
        for field in ("key", "value"):
            if isinstance(data := encoded.get(field), bytes):
                try:
                    encoded[field] = data.decode()
                except UnicodeDecodeError:
                    encoded[field + "_b64"] = b64encode(encoded.pop(field)).decode()
        return encoded

    def results(self, response: Observed, ops: list[Step]) -> list[Observed]:
        assert response["status"] == 200, response
        results = json.loads(response["data"])["results"]
        assert [data_of(result, "key") for result in results] == [op["key"].of(self.id) for op in ops]
        sent = sum(json_bytes(data_of(result) or b"") for result in results if "truncated" not in result)
        # The sums of increments are always sent.
        assert sent <= MAX_RESPONSE_VALUE_BYTES + 20 * len(ops), f"the response has {sent} bytes of values"
        return [{**result, "data": data_of(result), "room": MAX_RESPONSE_VALUE_BYTES - sent} for result in results]

    def is_transient(self, observed: Observed, written: list[Key]) -> bool:
        """Returns whether a request has failed for lack of time or capacity, which depends on the machine."""
        if observed["status"] == 504 and observed["problem"]["in_doubt"]:
            self.unknown.update(written)
        self.tally["transient"] += observed["status"] in (503, 504)
        return observed["status"] in (503, 504)

    def is_over_quota(self, observed: Observed, written: list[Key]) -> bool:
        """A quota is approximate, so the model accepts its refusal for any request that stores a value under it."""
        refused = observed["status"] == 507 and any("max_bytes" in NAMESPACES[key.namespace] for key in written)
        self.tally["over quota"] += refused
        return refused

    def check_list(
        self,
        ops: list[Step],
        results: list[Observed],
        outcomes: dict[int, Observed] | None,
        *,
        max_value_bytes: int = MAX_INLINE_BYTES,
        in_transaction: bool = False,
    ) -> None:
        """Checks independent operations. `outcomes` has those that earlier requests with the idempotency key got."""
        unread, too_large, stopped = set(), set(), set()
        for index, (op, observed) in enumerate(zip(ops, results, strict=True)):
            key, status, is_get = op["key"], observed["status"], op["op"] == "get"
            state = self.states[key]
            expected, after = expect(op, state, max_value_bytes, is_unread=key in too_large)
            if key in self.unknown:
                continue
            if outcomes is not None and index in outcomes and key not in unread | stopped | too_large:
                if not self.is_transient(observed, []):
                    assert status == outcomes[index]["status"], f"a repeat of op {index} got {summary(observed)}"
                    assert (
                        observed.get("truncated")
                        or outcomes[index].get("truncated")
                        or (observed.get("data") == outcomes[index].get("data"))
                    ), f"a repeat of op {index} got another value"
                    continue
            elif is_get and status == 503 and "limit" in observed["problem"]:
                # One get that does not fit ends all later ones, so the room is less than the largest value.
                assert observed["room"] < 6 * MAX_INLINE_BYTES, f"op {index} was refused with room left"
                self.tally["over budget"] += 1
            elif not is_get and (key in unread or key in stopped):
                assert status >= 400, f"op {index} ran although an earlier operation on its key must be repeated"
            elif outcomes is not None and index in outcomes:
                assert status in (422, outcomes[index]["status"]), f"a repeat of op {index} got {summary(observed)}"
            elif not (
                self.is_transient(observed, [] if is_get else [key])
                or (op["op"] not in ("get", "delete") and self.is_over_quota(observed, [key]))
                or (outcomes is not None and is_too_large_to_record(observed, [op], [state]))
            ):
                self.check_result(f"op {index}", op, expected, after, observed, in_transaction=in_transaction)
                self.commit({key: after})
                if outcomes is not None and not is_get and is_recorded(op, observed):
                    outcomes[index] = observed
                self.remember_token(op, observed, is_current=not in_transaction)
            if is_get and status in (503, 504):
                unread.add(key)
            if is_get and status in (200, 409) and sum(len(value.data) for value in state.values) > MAX_INLINE_BYTES:
                too_large.add(key)
            if outcomes is not None and not is_get and not is_recorded(op, observed):
                stopped.add(key)

    def check_transaction(
        self, comparisons: list[Step], then: list[Step], otherwise: list[Step], response: Observed, *, has_record: bool
    ) -> None:
        keys = [entry["key"] for entry in comparisons + then + otherwise]
        states = {key: self.states[key] for key in keys}
        succeeded = all(holds(comparison, states[comparison["key"]]) for comparison in comparisons)
        is_lone_update = len(keys) == 1 and not comparisons and then[0]["op"] in ("increment", "touch")
        refusals, expectations, too_large = set(), [], set()
        if not is_lone_update and any(key.kind != STRONG for key in keys):
            refusals.add(400)
        if len(set(keys)) > MAX_TRANSACTION_KEYS:
            refusals.add(413)
        # These are refused before the branch is chosen.
        refusals |= {expect(op, State(), MAX_INLINE_BYTES)[0].status for op in then + otherwise} & {400, 413, 414}
        for op in then if succeeded else otherwise:
            key = op["key"]
            expected, states[key] = expect(op, states[key], MAX_INLINE_BYTES, is_unread=key in too_large)
            expectations.append((op, expected, states[key]))
            if op["op"] == "get" and len(expected.data or b"") > MAX_INLINE_BYTES:
                too_large.add(key)
            if expected.status >= 400 and op["op"] != "get" and (op["op"], expected.status) != ("touch", 404):
                refusals.add(expected.status)
        before = [self.states[key] for key in keys]
        if (
            self.is_over_quota(response, keys)
            or (has_record and is_too_large_to_record(response, then + otherwise, before))
            or (response["status"] == 413 and volume(then + otherwise, before) > MAX_TRANSACTION_BYTES)
        ):
            return
        self.tally["checked"] += 1
        assert response["status"] in (refusals or {200}), f"expected {refusals or 200}, got {summary(response)}"
        if refusals:
            return
        assert json.loads(response["data"])["succeeded"] == succeeded, "the transaction took the wrong branch"
        results = self.results(response, [op for op, _, _ in expectations])
        for index, ((op, expected, after), observed) in enumerate(zip(expectations, results, strict=True)):
            self.check_result(f"op {index}", op, expected, after, observed, in_transaction=True)
            self.remember_token(op, observed, is_current=False)
        self.commit(states)

    def check_result(
        self, place: str, op: Step, expected: Result, after: State, observed: Observed, *, in_transaction: bool
    ) -> None:
        self.tally["checked"] += 1
        got = Result(observed["status"], observed.get("problem", {}).get("code"), observed.get("data") or None)
        if observed.get("truncated"):
            size = len(expected.data or b"")
            is_full = op["op"] == "patch" and observed["room"] < json_bytes(expected.data or b"")
            assert observed["size"] == size, f"{place} has the size {observed['size']}"
            assert is_full or size > MAX_INLINE_BYTES, f"{place} is truncated"
            got = replace(got, data=expected.data)
        # The reference does not say which of two errors comes first, or whether an uncommitted put has created its key.
        if (is_lock(after) and (got.status, expected.status) == (412, 422)) or (
            in_transaction and {got.status, expected.status} == {201, 204}
        ):
            return
        assert got == replace(expected, data=expected.data or None), (
            f"{place}, {op['op']} of {op['key']}, got {summary(observed)}, "
            f"expected {expected.status} {expected.code} and {after.values}"
        )
        if got.status == 200 and op["op"] in ("get", "patch"):
            assert attributes(observed) == attributes_of(after.values[0]), f"{place} got {attributes(observed)}"

    def remember_token(self, op: Step, observed: Observed, *, is_current: bool) -> None:
        key, version = op["key"], self.states[op["key"]].version
        if op["op"] == "touch" and key.kind == EVENTUAL:
            # Which of the earlier tokens stay valid depends on the number of touches.
            self.tokens[key].clear()
        elif is_current and version is not None and observed.get("context") and observed["status"] < 405:
            self.tokens[key].pop(version, None)
            self.tokens[key][version] = observed["context"]

    def commit(self, states: dict[Key, State]) -> None:
        for key, state in states.items():
            if state.values and state.writes != self.states[key].writes:
                self.stored[key].append(state.values[0].data)
            self.states[key] = state

    def check_final_state(self) -> None:
        listed = {}
        for namespace in NAMESPACES:
            for page in self.nodes.pages(f"/kv?prefix={namespace}{self.id}/&limit=1000"):
                listed |= {data_of(item, "key"): item for item in page["items"]}
        changes = defaultdict(list)
        for page in self.nodes.pages(f"/changes?prefix=history/{self.id}/&limit=1000"):
            for change in page["changes"]:
                if change["kind"] == "put" and not change.get("touched"):
                    changes[data_of(change, "key")].append(change["size"] if "truncated" in change else data_of(change))
        for key, state in self.states.items():
            name = key.of(self.id)
            item = listed.pop(name, None)
            if key in self.unknown:
                self.tally["unknown"] += 1
                continue
            assert (item["siblings"] if item else 0) == len(state.values), f"{key} is listed as {item}, has {state}"
            if item:
                op = {"op": "get", "key": key}
                expected, _ = apply(key.kind, state, op)
                self.check_result("the end", op, expected, state, self.nodes.read(self.path(key)), in_transaction=False)
            if key.namespace == "history/":
                stored = [len(data) if len(data) > MAX_INLINE_BYTES else data for data in self.stored[key]]
                assert changes[name] == stored, f"the history of {key} is {str(changes[name])[:500]}"
        assert not listed, f"keys that were never written are listed: {list(listed)}"

    def free_quotas(self) -> None:
        for key in self.states:
            if "max_bytes" in NAMESPACES[key.namespace]:
                self.nodes.send("DELETE", self.path(key))


def expect(op: Step, state: State, max_value_bytes: int, *, is_unread: bool = False) -> tuple[Result, State]:
    """Applies the limits of a request before the model. `is_unread` says that a get has omitted the key's value."""
    kind = op["key"].kind
    if op["key"].length > MAX_KEY_BYTES:
        return Result(414, "key_too_long"), state
    result, after = apply(kind, state, op)
    if result.status != 400 and is_unread and op["op"] in ("put", "delete"):
        return Result(422, "values_skipped"), state
    if result.status != 400 and kind != COUNTER and len(op.get("value", b"")) > max_value_bytes:
        return Result(413, "value_too_large"), state
    return result, after


def is_lock(state: State) -> bool:
    return any(value.content_type == LOCK for value in state.values)


def holds(comparison: Step, state: State) -> bool:
    if "exists" in comparison:
        return bool(bool(state.values) == comparison["exists"])
    return [value.data for value in state.values] == [comparison["value"].encode()]


def volume(ops: list[Step], states: list[State]) -> int:
    """Returns an upper bound for the bytes that operations read and write."""
    largest = max(len(value.data) for state in [State((Value(b""),)), *states] for value in state.values)
    return len(ops) * (2 * max([largest, *(len(op.get("value", b"")) for op in ops)]) + 2048)


def is_recorded(op: Step, observed: Observed) -> bool:
    """Returns whether a write with an idempotency key has an outcome, or was too malformed to be part of its batch."""
    code = observed.get("problem", {}).get("code")
    outcomes = (
        None,
        "precondition_failed",
        "not_incrementable",
        "not_found",
        "patch_failed",
        "test_failed",
        "siblings",
    )
    return code in (*outcomes, "parameter_invalid") or (code, op["op"]) in TOO_LARGE_RESULTS


def is_too_large_to_record(observed: Observed, ops: list[Step], states: list[State]) -> bool:
    has_quota = any("max_bytes" in NAMESPACES[op["key"].namespace] for op in ops)
    limit = MAX_SMALL_RECORD_BYTES if has_quota else 2 * MAX_INLINE_BYTES
    return observed.get("problem", {}).get("parameter") == "Idempotency-Key" and volume(ops, states) > limit


def idempotency_headers(step: Step) -> list[dict[str, str]]:
    return [{"Idempotency-Key": uuid4().hex}] * step["sends"] or [{}]


def attributes(observed: Observed) -> tuple[Any, ...]:
    metadata = tuple(sorted(observed.get("metadata", {}).items()))
    return observed["content_type"].split(";")[0], metadata, observed.get("expires_at") is not None


def attributes_of(value: Value) -> tuple[Any, ...]:
    return value.content_type, value.metadata, value.expires


def summary(result: dict[str, Any]) -> tuple[Any, ...]:
    data = result.get("data") or data_of(result) or b""
    return result["status"], result.get("problem", {}).get("detail"), len(data), data[:60]
