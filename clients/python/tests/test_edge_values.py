"""Runs the table in tests/edge_values.txt, and tests the arguments that only the Python client has."""

from __future__ import annotations

import math
import subprocess
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timezone
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest
from dev_cluster import Cluster, binary

from dunlin import Client, Entry, Sibling, errors

BODIES = {"put": ["2"], "patch": ['[{"op":"replace","path":"","value":2}]']}
UPDATES = ("increment", "touch")
REFUSALS = (errors.InvalidRequest, TypeError, ValueError)


class Case(NamedTuple):
    operation: str
    argument: str
    text: str
    python: str
    outcome: str


def cases() -> Iterator[Case]:
    for line in (Path(__file__).parents[3] / "tests/edge_values.txt").read_text().splitlines():
        if not line.startswith("#"):
            operations, argument, text, python, outcome = line.split()
            for operation in operations.split(","):
                yield Case(operation, argument, text.strip("'"), python, outcome)


def check(cluster: Cluster, selected: Iterator[Case], is_accepted: Callable[[Case, str], bool]) -> None:
    wrong = []
    with Client(cluster.urls) as db:
        for case in selected:
            key = "strong/edge" if case.operation in UPDATES else "edge"
            if case.argument == "key":
                key = case.text
            db.put(key, "1", ttl=7200)
            if case.outcome == "refused":
                expected = (False, "1 2")
            elif case.outcome == "absent":
                expected = (True, "absent")
            else:
                expected = (True, f"{1 if case.operation == 'touch' else 2} {case.outcome}")
            if (actual := (is_accepted(case, key), state_of(db.get(key)))) != expected:
                wrong.append(f"{case}: {actual}")
    assert not wrong, "\n".join(wrong)


def state_of(entry: Entry) -> str:
    if not entry:
        return "absent"
    expiry = entry.only.expires_at
    return f"{entry.text} {round((expiry.timestamp() - time.time()) / 3600) if expiry else 'never'}"


def test_http(cluster: Cluster) -> None:
    def is_accepted(case: Case, key: str) -> bool:
        given = {} if case.argument == "key" else {case.argument: case.text}
        if case.operation in UPDATES:
            operation = {"op": case.operation, "key": key}
            if "ttl" in given:
                operation["ttl"] = given.pop("ttl")
            response = http.post("/txn", params=given, json={"then": [operation]})
        else:
            headers = {"content-type": "application/json-patch+json"}
            if header := {"context": "dunlin-context", "if-match": "if-match"}.get(case.argument):
                headers[header] = given.pop(case.argument)
            path = "/kv/%" + key.encode().hex("%")
            body = "".join(BODIES.get(case.operation, []))
            response = http.request(case.operation, path, params=given, headers=headers, content=body)
        assert response.is_success or response.status_code == 400, (case, response.text)
        return response.is_success

    with httpx.Client(base_url=cluster.urls[0], trust_env=False) as http:
        check(cluster, cases(), is_accepted)


def test_client(cluster: Cluster, db: Any) -> None:
    def is_accepted(case: Case, key: str) -> bool:
        value = eval(case.python)
        arguments: dict[str, dict[str, Any]] = {
            "ttl": {"ttl": value},
            "context": {"context": value},
            "if-match": {"only_if": Entry(key, value, ())},
            "key": {},
        }
        try:
            client = db if case.argument in arguments else db.with_options(**{case.argument: value})
            getattr(client, case.operation)(key, *BODIES.get(case.operation, []), **arguments.get(case.argument, {}))
        except REFUSALS:
            return False
        return True

    check(cluster, cases(), is_accepted)


def test_commands(cluster: Cluster) -> None:
    def is_accepted(case: Case, key: str) -> bool:
        command = [binary(), case.operation, key, *BODIES.get(case.operation, []), "--url", cluster.urls[0]]
        if case.argument != "key":
            command.append(f"--{case.argument}={case.text}")
        status = subprocess.run(command).returncode
        assert status in (0, 3), case
        return status == 0

    check(cluster, cases(), is_accepted)


def test_shell(cluster: Cluster) -> None:
    def is_accepted(case: Case, key: str) -> bool:
        arguments = {**BODIES, "increment": ["1", f"'{case.text}'"], "touch": [f"'{case.text}'"]}
        line = " ".join([case.operation, key, *arguments.get(case.operation, [])])
        status = subprocess.run([binary(), "shell", "--url", cluster.urls[0]], input=line, text=True).returncode
        assert status in (0, 1), case
        return status == 0

    # The shell has no syntax for the other arguments.
    check(cluster, (c for c in cases() if c.argument == ("ttl" if c.operation in UPDATES else "key")), is_accepted)


def test_other_arguments_are_refused_instead_of_changed(cluster: Cluster, key: str) -> None:
    with Client(cluster.urls) as db:
        db.put(key, "1")
        db.put(f"{key}/next", "1")
        cursor = db.page(key, limit=1).next
        calls: list[Callable[[], object]] = [
            lambda: db.put(key, Sibling(b"2", expires_at=datetime(2020, 1, 1, tzinfo=timezone.utc))),
            lambda: db.put(key, "2", metadata={"a": "1", "A": "2"}),
            lambda: db.put(key, "2", metadata={"a b": "1"}),
            lambda: db.put(key, "2", metadata={"a": " 1"}),
            lambda: db.begin_upload(key, ttl=0),
            lambda: db.transact(lambda: None, ttl=0),
            lambda: db.lock(f"strong/{key}", ttl=0).__enter__(),
            lambda: db.lock(f"strong/{key}", wait=math.nan).__enter__(),
            lambda: db.with_options(retry_for=math.nan),
            lambda: db.page(key, limit=0),
            lambda: db.page(key, limit=True),
            lambda: db.page(key, cursor=cursor, end=f"{key}/"),
            lambda: list(db.stream(key, start=2)),
            lambda: list(db.stream(key, only_if=Entry(key, "", ()))),
        ]
        for call in calls:
            with pytest.raises(REFUSALS):
                call()
        assert state_of(db.get(key)) == "1 never"
