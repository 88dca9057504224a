"""Data of every kind that a node stores, and the answers of the cluster about it."""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter
from typing import Any
from urllib.parse import quote

from cluster import Cluster, Response, wait_until

# About 80 years.
TTL_MS = 29_000 * 86_400_000

# Two chunks, which differ and compress well.
LARGE = b"x" * 700_000 + b"y" * 400_000 + b"z"

# Enough keys to reach every partition.
SPREAD = 12

# Enough for the later changes of the policies to be saved apart from their snapshot.
TOKENS = 70

NAMESPACES: dict[str, dict[str, object]] = {
    "ttl/": {"ttl_ms": TTL_MS},
    "ttl/nested/": {"r": "all", "w": "all", "sloppy": False},
    "guarded/": {"blind_writes": "reject"},
    "guarded/nested/": {"conflicts": "newest"},
    "apart/": {"blind_writes": "sibling", "conflicts": "siblings"},
    "lz4/": {"compression": "lz4"},
    "zstd/": {"compression": "zstd"},
    "indexed/": {"indexes": ["/city"]},
    "strong/": {"consistency": "strong"},
    "strong/ttl/": {"ttl_ms": TTL_MS},
    "quota/": {"max_bytes": 1_000_000},
    "counted/": {"type": "counter"},
    "grouped/": {"partition_segments": 1},
    "logged/": {"consistency": "strong", "history_ms": TTL_MS // 2},
}

# The headers of a GET that must never change.
STABLE_HEADERS = ("content-type", "content-language", "dunlin-expires-at", "dunlin-revision", "dunlin-consistency")


class Dataset:
    """Keys are percent-encoded. `tag` makes the keys of one round of writes differ from those of the others."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.keys: set[str] = set()

    def put(self, key: str, value: object, query: str = "", headers: dict[str, str] | None = None) -> Response:
        self.keys.add(key)
        return self.cluster.send("PUT", f"/kv/{key}?timeout=30s&{query}", value, headers)

    def delete(self, key: str, query: str = "") -> None:
        self.cluster.send("DELETE", f"/kv/{key}?timeout=30s&{query}")

    def create_namespaces(self) -> None:
        for prefix, settings in NAMESPACES.items():
            self.cluster.send("PUT", f"/admin/namespaces/{prefix}", settings)
        self.cluster.send("PUT", "/admin/namespaces/removed/", {"blind_writes": "reject"})
        self.cluster.send("DELETE", "/admin/namespaces/removed/")

    def create_credentials(self) -> dict[str, object]:
        """Turns authentication on. The user `reader` and the token `reader` may only read the keys under `plain/`."""
        cluster = self.cluster
        admin = [{"role": "admin"}]
        reader = [{"role": "read", "prefix": "plain/"}]
        cluster.token = cluster.send("POST", "/admin/tokens", {"grants": admin}).json()["token"]
        for _ in range(TOKENS):
            cluster.send("POST", "/admin/tokens", {"grants": reader})
        for name, grants in [("root", admin), ("reader", reader), ("removed", reader)]:
            cluster.send("PUT", f"/admin/users/{name}", {"password": f"password of {name}", "grants": grants})
        cluster.send("DELETE", "/admin/users/removed")
        kept = cluster.send("POST", "/admin/tokens", {"grants": reader, "ttl_ms": TTL_MS // 2, "note": "kept"}).json()
        revoked = cluster.send("POST", "/admin/tokens", {"grants": admin}).json()
        cluster.send("DELETE", f"/admin/tokens/{revoked['id']}")
        return {"admin": cluster.token, "reader": kept["token"], "revoked": revoked["token"]}

    def write(self, tag: str) -> None:
        self.write_values(f"plain/{tag}")
        self.write_siblings(f"plain/{tag}/siblings")
        self.put(f"apart/{tag}", b"left")
        self.put(f"apart/{tag}", b"right", f"ttl={TTL_MS}ms")
        for prefix in ("ttl", "ttl/nested", "lz4", "zstd", "quota"):
            self.put(f"{prefix}/{tag}", b"compressible " * 30)
        for user, city in [("ada", "Rome"), ("bob", "Oslo"), ("ada", "Oslo"), ("bob", "Rome")]:
            self.put(f"indexed/{tag}/{user}", {"city": city})
        for member in ("one/a", "one/b", "two/a"):
            self.put(f"grouped/{tag}-{member}", member.encode())
        self.write_strong_keys(f"strong/{tag}")
        self.write_large_values(tag)
        self.write_counters(f"counted/{tag}")
        self.write_updates(f"plain/{tag}")
        self.write_updates(f"logged/{tag}")
        self.convert(f"converted/{tag}")
        self.lock(f"strong/{tag}/lock")

    def write_values(self, prefix: str) -> None:
        headers = {"Content-Type": "text/csv", "Content-Language": "no", "Dunlin-Meta-Color": "red"}
        self.put(f"{prefix}/described", b"a,b", f"ttl={TTL_MS}ms", headers)
        self.put(f"{prefix}/text", "blåbær".encode(), headers={"Content-Type": "text/plain; charset=utf-8"})
        self.put(f"{prefix}/binary", bytes(range(256)))
        self.put(f"{prefix}/empty", b"")
        self.put(f"{prefix}/" + quote(b"\xff\x00 ?#%+//../\xc3\xa5", safe=""), b"odd key")
        self.put(f"{prefix}/".ljust(1024, "k"), b"longest key")
        self.put(f"{prefix}/conditional", b"created", headers={"If-None-Match": "*"})
        self.put(f"{prefix}/expired", b"expired", "ttl=1ms")
        for key in ("overwritten", "deleted", "recreated"):
            self.put(f"{prefix}/{key}", b"first")
        self.delete(f"{prefix}/deleted")
        self.delete(f"{prefix}/recreated")
        for key in ("overwritten", "recreated"):
            self.put(f"{prefix}/{key}", b"second")

    def write_siblings(self, key: str) -> None:
        seen = {"Dunlin-Context": self.put(key, b"replaced").headers["dunlin-context"]}
        for name in self.cluster.processes:
            self.cluster.send("PUT", f"/kv/{key}?timeout=30s&w=all", name.encode(), seen, name)

    def write_updates(self, prefix: str) -> None:
        """Makes the writes that a register decides, also for eventual keys."""
        key = f"{prefix}/updated"
        self.put(key, {"left": 3}, headers={"Content-Type": "application/json"})
        merge = {"Content-Type": "application/merge-patch+json"}
        self.cluster.send("PATCH", f"/kv/{key}?timeout=30s", {"name": "tea"}, merge)
        for operation in ({"op": "increment", "field": "/left", "by": -1}, {"op": "touch", "ttl": f"{TTL_MS}ms"}):
            self.cluster.send("POST", "/txn?timeout=30s", {"then": [{"key": key, **operation}]})
        self.write_idempotently(f"{prefix}/removed")
        self.delete(f"{prefix}/removed")

    def convert(self, prefix: str) -> None:
        """Makes a prefix with eventual keys strong."""
        self.write_values(prefix)
        self.write_siblings(f"{prefix}/siblings")
        self.cluster.run(f"namespace set {prefix}/ --consistency strong")
        self.put(f"{prefix}/overwritten", b"third")

    def lock(self, key: str) -> None:
        self.keys.add(key)
        self.cluster.send("POST", "/locks/acquire?timeout=30s", {"key": key, "holder": "ada", "ttl": f"{TTL_MS}ms"})

    def write_strong_keys(self, prefix: str) -> None:
        self.write_values(prefix)
        self.put(prefix.replace("/", "/ttl/"), b"expires")
        keys = [f"{prefix}/account/{number}" for number in range(SPREAD // 2)]
        self.keys.update(keys)
        puts = [{"op": "put", "key": key, "value": "100"} for key in keys]
        self.cluster.send("POST", "/txn?timeout=30s", {"then": puts})
        transaction = self.cluster.send("POST", "/transactions?timeout=30s", {"exclusive": f"{prefix}/account/"}).json()
        inside = {"Dunlin-Transaction": transaction["id"]}
        self.put(keys[0], b"70", headers=inside)
        self.put(keys[1], b"130", headers=inside)
        self.cluster.send("DELETE", f"/kv/{keys[2]}?timeout=30s", headers=inside)
        self.cluster.send("POST", f"/transactions/{transaction['id']}/commit?timeout=30s")
        self.write_idempotently(f"{prefix}/once")

    def write_idempotently(self, key: str) -> None:
        self.put(key, b"once", headers={"Idempotency-Key": key.replace("/", "-")})

    def write_large_values(self, tag: str) -> None:
        self.put(f"zstd/{tag}/large", LARGE, f"ttl={TTL_MS}ms", {"Content-Type": "video/mp4"})
        key = f"strong/{tag}/uploaded"
        self.keys.add(key)
        upload = self.cluster.send("POST", "/uploads", {"key": key}).json()["id"]
        self.cluster.send("PUT", f"/uploads/{upload}/1?timeout=30s", LARGE)
        self.cluster.send("PUT", f"/uploads/{upload}/2?timeout=30s", b"end")
        self.cluster.send("POST", f"/uploads/{upload}/complete?timeout=30s")
        unfinished = self.cluster.send("POST", "/uploads", {"key": f"plain/{tag}/unfinished"}).json()["id"]
        self.cluster.send("PUT", f"/uploads/{unfinished}/1?timeout=30s", b"part")

    def write_counters(self, prefix: str) -> None:
        def increment(key: str, by: int, name: str) -> None:
            self.keys.add(key)
            body = {"then": [{"op": "increment", "key": key, "by": by}]}
            self.cluster.send("POST", "/txn?timeout=30s&w=all", body, name=name)

        for name, by in zip(self.cluster.processes, (50, -10, 2), strict=True):
            for key in ("sum", "reset", "deleted"):
                increment(f"{prefix}/{key}", by, name)
        self.put(f"{prefix}/reset", b"100", "reset=true")
        increment(f"{prefix}/reset", 1, "b")
        self.delete(f"{prefix}/deleted")

    def write_garbage(self) -> None:
        """Leaves mostly overwritten records in the newest segments."""
        for value in range(20):
            puts = [{"op": "put", "key": f"garbage/{number}", "value": str(value)} for number in range(SPREAD)]
            self.cluster.send("POST", "/batch?timeout=30s&w=all", {"ops": puts})
        for number in range(SPREAD):
            self.put(f"garbage/{number}", b"last")

    def fill_quota(self) -> None:
        self.put("quota/full/value", b"exceeds the quota")
        self.cluster.send("PUT", "/admin/namespaces/quota/full/", {"max_bytes": 10})

    def probe_namespaces(self) -> list[dict[str, object]]:
        """Returns the effect of a plain write under each namespace, which shows what it inherits."""
        probes = []
        for prefix in ["removed/", *self.namespaces()]:
            key = f"{prefix}probe"
            response = self.cluster.request("PUT", f"/kv/{key}?timeout=30s", body=b"probe")
            if response.status < 300:
                self.keys.add(key)
            probes.append(
                {"prefix": prefix, "status": response.status, "expires": "dunlin-expires-at" in response.headers}
            )
        return probes

    def namespaces(self) -> dict[str, Any]:
        listed = self.cluster.send("GET", "/admin/namespaces").json()["namespaces"]
        return {one["prefix"]: {name: value for name, value in one.items() if name != "used_bytes"} for one in listed}

    def changes(self, query: str) -> tuple[list[dict[str, Any]], str]:
        """Returns the selected changes under `logged/`, ordered by key and then by commit, and the next cursor."""
        changes = []
        while True:
            page = self.cluster.send("GET", f"/changes?prefix=logged/&timeout=30s&{query}").json()
            changes += page["changes"]
            if not page["more"]:
                return sorted(changes, key=itemgetter("key")), page["next"]
            query = f"cursor={page['next']}"

    def answer(self, key: str, query: str = "") -> dict[str, Any]:
        """Returns what node a answers about a key. A large value has `runs`: pairs of a byte and its count."""
        path = f"/kv/{key}?timeout=30s&{query}"
        wait_until(key, lambda: self.cluster.request("HEAD", path).status < 500)
        plain = self.cluster.request("GET", path)
        if plain.status == 422:
            return self.answer_of_lock(key)
        envelope = self.cluster.send("GET", path, headers={"Accept": "application/vnd.dunlin.siblings+json"}).json()
        for sibling in envelope["siblings"]:
            # Nodes know the writer of a version only until it restarts.
            del sibling["node"]
            if sibling.get("truncated"):
                sibling["runs"] = [[byte, len(list(run))] for byte, run in groupby(plain.body)]
        return {
            "key": key,
            "status": plain.status,
            "headers": {name: plain.headers[name] for name in STABLE_HEADERS if name in plain.headers},
            "siblings": envelope["siblings"],
            "context": envelope["context"],
        }

    def answer_of_lock(self, key: str) -> dict[str, Any]:
        """Only a listing shows a lock."""
        listed = self.cluster.send("GET", f"/kv?prefix={key}&values=true&timeout=30s").json()["items"][0]
        return {
            "key": key,
            "status": 422,
            "headers": {"content-type": listed["content_type"], "dunlin-revision": str(listed["revision"])},
            "siblings": [{name: listed[name] for name in ("value", "content_type", "modified", "expires_at")}],
            "context": listed["context"],
        }
