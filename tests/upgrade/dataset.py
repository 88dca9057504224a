"""Data of every kind that the old release has, written and checked through its commands and the Python client."""

from __future__ import annotations

import io
import json
import random
import uuid
from contextlib import closing

import pytest
from dev_cluster import wait_until
from dunlin import Client, Put, errors

from nodes import OLD, Cluster

# Above the 1 MiB from which values are stored in chunks.
LARGE = random.Random(1).randbytes(1_100_000)

DAY_SECONDS = 86_400

# A restore preserves an expiry time only to within the duration of its request.
EXPIRY_TOLERANCE_SECONDS = 20


def create_namespaces(cluster: Cluster, binary: str) -> None:
    cluster.run(binary, "namespace set strong/ --consistency strong")
    cluster.run(binary, "namespace set indexed/ --index /city --compression zstd")
    cluster.run(binary, "namespace set counted/ --type counter")
    cluster.run(binary, "namespace set grouped/ --partition-segments 1")


def secure(cluster: Cluster) -> None:
    cluster.token = cluster.run(OLD, "token create --role admin")
    cluster.wait_until_ready()


class Keys:
    """Keys that contain `name`. Exports and backups preserve them."""

    def __init__(self, db: Client, name: str) -> None:
        self._name = name
        self._binary_key = name.encode() + b"/\xff\x00"
        self._expiries = {}
        db.put(self._binary_key, b"")
        seen = db.put(f"{name}/siblings", "replaced")
        for value in ("left", "right"):
            db.put(f"{name}/siblings", value, context=seen)
        for prefix in (name, f"strong/{name}"):
            written = db.put(f"{prefix}/note", "text", ttl=DAY_SECONDS, content_type="text/x", metadata={"by": "ada"})
            self._expiries[prefix] = written.expires_at
            db.put(f"{prefix}/expired", "text", ttl=1)
            db.put(f"{prefix}/deleted", "text")
            db.delete(f"{prefix}/deleted")
            db.put_file(f"{prefix}/large", io.BytesIO(LARGE))
        db.txn(then=[Put(f"strong/{name}-number", "40")])
        db.increment(f"strong/{name}-number", 2)
        db.increment(f"counted/{name}", 7)
        db.put(f"grouped/{name}/key", "text")
        for user, city in [("ada", "Rome"), ("bob", "Oslo"), ("ada", "Oslo"), ("bob", "Rome")]:
            db.put(f"indexed/{name}/{user}", json.dumps({"city": city}))
        wait_until(lambda: not any(db.get(f"{prefix}/expired") for prefix in self._expiries))

    def check(self, db: Client) -> None:
        name = self._name
        assert db.get(self._binary_key).value == b""
        assert sorted(sibling.text for sibling in db.get(f"{name}/siblings").siblings) == ["left", "right"]
        for prefix, expiry in self._expiries.items():
            note = db.get(f"{prefix}/note").only
            assert (note.text, note.content_type, note.metadata) == ("text", "text/x", {"by": "ada"})
            assert abs((note.expires_at - expiry).total_seconds()) < EXPIRY_TOLERANCE_SECONDS
            assert not db.get(f"{prefix}/expired")
            assert not db.get(f"{prefix}/deleted")
            assert b"".join(db.stream(f"{prefix}/large")) == LARGE
        assert len(list(db.list(f"{name}/"))) == 4
        assert len(list(db.list(f"strong/{name}/"))) == 2
        assert db.get(f"strong/{name}-number").text == "42"
        assert db.get(f"strong/{name}-number").revision
        assert db.get(f"counted/{name}").text == "7"
        assert [entry.text for entry in db.entries(f"grouped/{name}/")] == ["text"]
        found = db.find(where=[{"field": "/city", "eq": "Oslo"}], prefix=f"indexed/{name}/")
        assert [item.key for item in found] == [f"indexed/{name}/ada"]


class Policies:
    """A user, a token, a revoked token and a full quota. Backups preserve them."""

    def __init__(self, cluster: Cluster, db: Client, name: str) -> None:
        self._name = name
        self._user = (name, "a long password")
        cluster.run(OLD, f"user add {name} --role read:{name}/ --password", self._user[1])
        self._token = cluster.run(OLD, f"token create --role read:{name}/")
        self._revoked = json.loads(cluster.run(OLD, "token create --role admin --json"))
        cluster.run(OLD, "token revoke", self._revoked["id"])
        db.put(f"quota/{name}/full", bytes(2000))
        cluster.run(OLD, f"namespace set quota/{name}/ --max-bytes 1000")
        for node in cluster.nodes:
            wait_until(lambda node=node: self._is_full(cluster, node))

    def _is_full(self, cluster: Cluster, node: int) -> bool:
        # An attempt can succeed before the quota is in force, and a full namespace accepts an overwrite of that key.
        key = f"/kv/quota/{self._name}/{uuid.uuid4().hex}"
        return cluster.request("PUT", key, node, content="x").status_code == 507

    def check(self, cluster: Cluster) -> None:
        key = f"/kv/{self._name}/note"
        query = {"prefix": "indexed/", "where": [{"field": "/city", "eq": "Oslo"}]}
        for node in cluster.nodes:
            for credential in ({"auth": self._user}, {"headers": bearer(self._token)}):
                assert cluster.request("GET", key, node, **credential).text == "text"
                assert cluster.request("DELETE", key, node, **credential).status_code == 403
            assert cluster.request("GET", key, node, bearer(self._revoked["token"])).status_code == 401
            assert self._is_full(cluster, node)
            response = cluster.request("POST", "/query", node, json=query)
            assert response.json().get("plan") == "index", response.text
        with Client(cluster.urls) as anonymous, pytest.raises(errors.Unauthenticated):
            anonymous.get("key")


class Unfinished:
    """An upload, contexts and cursors, which a client gets from one binary and uses with the next."""

    def __init__(self, cluster: Cluster, db: Client, name: str) -> None:
        self._prefix = f"unfinished/{name}/"
        self._upload = db.begin_upload(self._prefix + "upload")
        db.put_part(self._upload, 1, LARGE)
        self._seen = [db.put(key, "before") for key in (self._prefix + "changed", f"strong/{self._prefix}")]
        db.put(self._prefix + "deleted", "before")
        db.put(self._prefix + "kept", "before")
        self._page = cluster.request("GET", "/kv", params={"prefix": self._prefix, "limit": 2}).json()
        self._watched = {}
        self._cursor = self._watch(db, initial=True)
        db.delete(self._prefix + "deleted")

    def finish(self, cluster: Cluster, db: Client) -> None:
        page = cluster.request("GET", "/kv", params={"prefix": self._prefix, "cursor": self._page["next"]}).json()
        assert [item["key"] for item in page["items"]] == [self._prefix + "kept"]
        for seen in self._seen:
            db.put(seen.key, "after", only_if=seen)
            assert db.get(seen.key).text == "after"
            with pytest.raises(errors.PreconditionFailed):
                db.put(seen.key, "outdated", only_if=seen)
        self._watch(db, after=self._cursor)
        assert self._watched == {self._prefix + "changed": "after", self._prefix + "kept": "before"}
        assert db.upload_parts(self._upload) == {1: len(LARGE)}
        db.put_part(self._upload, 2, b"end")
        db.complete_upload(self._upload)
        assert b"".join(db.stream(self._upload.key)) == LARGE + b"end"

    def _watch(self, db: Client, **options) -> str:
        """Applies the events up to `synced`, and returns its cursor."""
        with closing(db.watch(self._prefix, **options)) as events:
            while (event := next(events)).type != "synced":
                if event.type == "put":
                    self._watched[event.key] = event.entry.text
                elif event.type == "delete":
                    self._watched.pop(event.key, None)
                elif event.type == "reset":
                    self._watched.clear()
        return event.cursor


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}
