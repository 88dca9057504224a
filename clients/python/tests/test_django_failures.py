"""Tests a Django site whose cache is full or has lost its majority."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import django
import httpx
import pytest
from dev_cluster import Cluster, wait_until
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches
from django.http import HttpRequest, HttpResponse
from django.test import Client as Browser
from django.test import override_settings
from django.urls import path
from django.views.decorators.cache import cache_page

from dunlin import Client, errors


def user(request: HttpRequest) -> HttpResponse:
    if "name" in request.GET:
        request.session["name"] = request.GET["name"]
    return HttpResponse(request.session.get("name", "anonymous"))


def page(request: HttpRequest) -> HttpResponse:
    return cache_page(60)(lambda _: HttpResponse("page"))(request)


urlpatterns = [path("user", user), path("page", page)]


@contextmanager
def site(cluster: Cluster, **options: Any) -> Iterator[Browser]:
    """Applies the settings of the guide with more `options`, and yields a browser that is signed in."""
    if not settings.configured:
        middleware = ["django.contrib.sessions.middleware.SessionMiddleware"]
        settings.configure(SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, MIDDLEWARE=middleware)
        django.setup()
    guide = (Path(__file__).parents[3] / "docs/guide/django.md").read_text()
    names: dict[str, Any] = {}
    exec("".join(re.findall(r"```python\n(.*?)```", guide, re.DOTALL)), {}, names)
    names["NODES"][:] = cluster.urls
    for each in names["CACHES"].values():
        each.setdefault("OPTIONS", {}).update(options)
    with override_settings(**names):
        browser = Browser(raise_request_exception=False)
        wait_until(lambda: browser.get("/user?name=ada").content == b"ada")
        yield browser


@pytest.mark.parametrize("kind", ["eventual", "strong"])
def test_full_cache_causes_misses_but_unsaved_session_is_an_error(
    cluster: Cluster, key: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    prefix = f"{kind}/{key}/"
    copy = "django.contrib.sessions.cached_db0123"
    with site(cluster, prefix=prefix) as browser:
        old = dict.fromkeys(["set", "aset", "many", "large", "incr", "add", copy], 1)
        assert cache.set_many({**old, "touch": 1}) == []
        namespace = f"{cluster.urls[0]}/admin/namespaces/{prefix}"
        httpx.patch(namespace, json={"max_bytes": 1}, trust_env=False, timeout=60).raise_for_status()

        assert browser.get("/page").content == b"page"
        assert any(record.name == "dunlin.django" and prefix in record.message for record in caplog.records)
        cache.set("set", 20)
        cache.set(copy, 20)
        asyncio.run(cache.aset("aset", 20))
        assert cache.set_many({"many": 20, "large": bytes(1 << 20)}) == ["many", "large"]
        with pytest.raises(ValueError, match="not found"):
            cache.incr("incr", 10**19)
        assert not cache.add("add", 2)
        assert cache.get_or_set("new", 2) == 2
        assert cache.get_many([*old, "new"]) == {"add": 1}
        with pytest.raises(ValueError, match="separate cache"):
            cache.incr("new")
        assert cache.incr("add") == cache.get("add") == 2
        assert cache.touch("touch", None)
        assert cache.has_key("touch")

        assert browser.get("/user?name=robert").status_code == 500
        for write in (SessionStore().create, browser.session.cycle_key):
            with pytest.raises(errors.QuotaExceeded):
                write()
        assert browser.get("/user").content == b"ada"


def test_loss_of_the_majority_is_an_error_and_keeps_the_cookie(own_cluster: Cluster) -> None:
    with site(own_cluster, retry_for=0) as browser:
        own_cluster.kill("node2")
        own_cluster.kill("node3")
        response = browser.get("/user")
        assert (response.status_code, dict(response.cookies)) == (500, {})
        with pytest.raises(errors.DunlinError):
            asyncio.run(browser.session.aget("name"))

        # The miss of one replica does not prove that a session has ended.
        one_replica = {**settings.CACHES["default"], "LOCATION": own_cluster.urls[0]}
        one_replica["OPTIONS"] = {"r": 1, "retry_for": 0}
        with override_settings(CACHES={"default": one_replica, "sessions": one_replica}):
            assert cache.get("absent") is None
            assert browser.get("/user").status_code == 500

        own_cluster.start("node2")
        wait_until(lambda: browser.get("/user").content == b"ada")


def test_session_is_not_written_after_a_failed_read(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise errors.TooFewReplicas("the majority returns after this read")

    with site(cluster) as browser:
        changed = browser.session
        changed["name"] = "bob"
        with monkeypatch.context() as patches:
            patches.setattr(Client, "get", fail)
            for write in (changed.save, browser.session.save, browser.session.cycle_key):
                with pytest.raises(errors.TooFewReplicas):
                    write()
        assert browser.get("/user").content == b"ada"
        browser.session.flush()
        assert browser.get("/user").content == b"anonymous"


def test_save_does_not_undo_a_concurrent_logout(cluster: Cluster) -> None:
    with site(cluster) as browser:
        key = SessionStore(browser.session.session_key).cache_key
        sessions = caches[settings.SESSION_CACHE_ALIAS]
        data = sessions.get(key)
        sessions.delete(key)
        with pytest.raises(UpdateError):
            sessions.set(key, data)
        assert browser.get("/user").content == b"anonymous"


def test_logs_contain_no_session_id(cluster: Cluster, key: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    with site(cluster, prefix=f"{key}/") as browser:
        session_id = browser.cookies["sessionid"].value
        namespace = f"{cluster.urls[0]}/admin/namespaces/{key}/"
        httpx.patch(namespace, json={"max_bytes": 1}, trust_env=False, timeout=60).raise_for_status()
        cache.set(f"django.contrib.sessions.cached_db{session_id}", "copy")
        assert browser.get("/user?name=a-much-longer-name").status_code == 500
    assert "a value was not cached" in caplog.text
    assert session_id not in caplog.text
