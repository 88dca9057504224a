"""The keys of one case, in a namespace with its settings."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from rig import Rig, call, send

PREFIX = "data/"
CONFLICT = PREFIX + "0/conflict"
HOUR_MS = 3_600_000
GROUPS = 5
MAX_EXAMINED_BYTES = 1 << 20

# The quota follows from the data, and encryption is a setting of the nodes.
SETTINGS: dict[str, dict[str, Any]] = {
    "strong": {"consistency": "strong"},
    "history": {"consistency": "strong", "history_ms": 24 * HOUR_MS},
    "quota": {},
    "ttl": {"ttl_ms": 48 * HOUR_MS},
    "index": {"indexes": ["/group", "#"]},
    "partition_key": {"partition_segments": 1},
    "counters": {"type": "counter"},
    "encryption": {},
}


@dataclass(frozen=True)
class Size:
    keys: int
    value_bytes: int


class Dataset:
    """Every third key never expires, whatever the namespace says. Unless they are counters, one key has siblings."""

    def __init__(self, rig: Rig, names: tuple[str, ...], size: Size) -> None:
        self.rig, self.names, self.size = rig, names, size
        self.settings = {field: value for name in names for field, value in SETTINGS[name].items()}
        self.are_counters = "counters" in names
        self.values = {f"{PREFIX}{number % GROUPS}/{number}": self.value(number) for number in range(size.keys)}
        self.permanent = set(list(self.values)[::3])
        self.expiry: dict[str, float] = {}
        self.has_conflict = False

    def value(self, number: int) -> str:
        if self.are_counters:
            return str(number)
        text = random.Random(number).randbytes(self.size.value_bytes // 2).hex()
        return json.dumps({"group": number % GROUPS, "text": text})

    def bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self.values.items())

    def configure(self, *omitted: str) -> None:
        settings = {field: value for field, value in self.settings.items() if field not in omitted}
        call(f"{self.rig.url}/admin/namespaces/{PREFIX}", "PATCH", settings)

    def write_conflict(self) -> None:
        url = f"{self.rig.url}/kv/{CONFLICT}"
        context = send(url)[1]["dunlin-context"]
        for value in (b'"older"', b'"newer"'):
            call(url, "PUT", value, dunlin_context=context)
        self.has_conflict = True

    def load(self) -> None:
        path = self.rig.directory / "input.jsonl"
        with path.open("w") as file:
            for key, value in self.values.items():
                ttl = {"ttl": "none"} if key in self.permanent else {}
                print(json.dumps({"key": key, "value": value, **ttl}), file=file)
        self.rig.run("import", path)

    def write(self, key: str, value: str) -> int:
        """Writes as a client does, and returns the status."""
        return send(f"{self.rig.url}/kv/{key}{'?reset=true' * self.are_counters}", "PUT", value.encode())[0]

    def namespace(self) -> dict[str, Any]:
        namespaces = call(self.rig.url + "/admin/namespaces")["namespaces"]
        return next(each for each in namespaces if each["prefix"] == PREFIX)

    def query(self, **fields: Any) -> list[dict[str, Any]]:
        """Returns all pages."""
        pages = [call(self.rig.url + "/query?timeout=30s", "POST", {"prefix": PREFIX, "limit": 1000, **fields})]
        while "next" in pages[-1]:
            body = {"prefix": PREFIX, "limit": 1000, "cursor": pages[-1]["next"], **fields}
            pages.append(call(self.rig.url + "/query?timeout=30s", "POST", body))
        return pages

    def check(self) -> None:
        """Asserts that the namespace has exactly the keys, with their values and expiry times."""
        items = {item["key"]: item for page in self.query(values=True) for item in page["items"]}
        if self.has_conflict:
            assert [version["value"] for version in items.pop(CONFLICT)["versions"]] == ['"newer"', '"older"']
        assert items.keys() == self.values.keys()
        for key, item in items.items():
            value = item.get("value") or send(f"{self.rig.url}/kv/{key}")[2].decode()
            is_right = value == self.values[key]
            assert is_right, key
            self.check_expiry(key, item.get("expires_at"))
        if "index" in self.names and self.size.value_bytes < MAX_EXAMINED_BYTES:
            self.check_index()

    def check_expiry(self, key: str, text: str | None) -> None:
        assert (text is not None) == ("ttl" in self.names and key not in self.permanent), key
        if text:
            time = datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()
            assert abs(self.expiry.setdefault(key, time) - time) < 60, key

    def check_index(self) -> None:
        if self.are_counters:
            where, expected = {"field": "#", "ge": 3}, [key for key, sum_ in self.values.items() if int(sum_) >= 3]
        else:
            where, expected = (
                {"field": "/group", "eq": 1},
                [key for key in self.values if key.startswith(PREFIX + "1/")],
            )
        pages = self.query(where=[where])
        assert {page["plan"] for page in pages} == {"index"}
        assert [item["key"] for page in pages for item in page["items"]] == sorted(expected)
