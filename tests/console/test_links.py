"""Links to stored values: media plays, and scripts do not run."""

from __future__ import annotations

import io
import wave
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest
from playwright.sync_api import Browser, Page, expect

from harness import SINGLE_NODE, TIMEOUT_SECONDS, Cluster, running_cluster

SCRIPT = "<script>document.documentElement.setAttribute('id', 'ran')</script>"
HTML = f'<html xmlns="http://www.w3.org/1999/xhtml"><body>{SCRIPT}</body></html>'
SVG = f'<svg xmlns="http://www.w3.org/2000/svg">{SCRIPT}</svg>'


def silence(seconds: int) -> bytes:
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 2, 8000, 0, "NONE", ""))
        sound.writeframes(bytes(16_000 * seconds))
    return file.getvalue()


MEDIA = {
    "sound": ("audio/wav", silence(1)),
    "large sound": ("audio/wav", silence(100)),
    "video": ("video/webm;codecs=vp8", Path(__file__).with_name("video.webm").read_bytes()),
}


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    """A node without authentication, whose responses the browser caches and revalidates."""
    with running_cluster(*SINGLE_NODE) as node:
        yield node


@pytest.fixture
def tab(browser: Browser) -> Iterator[Page]:
    """Unlike `page`, it tolerates the log entries of blocked scripts."""
    with browser.new_context() as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        yield context.new_page()


def store(cluster: Cluster, content_type: str, value: str | bytes) -> tuple[str, str]:
    """Returns the URL of the value, without and with a token."""
    key = f"links/{uuid4()}"
    cluster.put(key, value, {"Content-Type": content_type})
    token = cluster.request("POST", "/auth/scoped-tokens", {"key": key, "role": "read", "ttl": "1h"}).json()["token"]
    return f"{cluster.url}/kv/{key}", f"{cluster.url}/kv/{key}?access_token={token}"


def expect_playback(tab: Page) -> None:
    player = tab.locator("audio, video")
    player.evaluate("player => { player.muted = true; player.play(); }")
    expect(player).not_to_have_js_property("currentTime", 0)


@pytest.mark.parametrize("name", MEDIA)
def test_linked_media_plays(tab: Page, node: Cluster, name: str) -> None:
    for url in store(node, *MEDIA[name]):
        tab.goto(url)
        expect_playback(tab)
        tab.reload()
        expect_playback(tab)


@pytest.mark.parametrize("name", MEDIA)
def test_media_plays_in_a_page_of_another_origin(tab: Page, node: Cluster, name: str) -> None:
    element = "video" if name == "video" else "audio"
    tab.goto(node.url.replace("127.0.0.1", "localhost") + "/healthz")
    for url in store(node, *MEDIA[name]):
        tab.set_content(f'<{element} src="{url}"></{element}>')
        expect_playback(tab)


def test_linked_image_is_shown(tab: Page, node: Cluster) -> None:
    image = tab.screenshot(clip={"x": 0, "y": 0, "width": 7, "height": 7})
    for url in store(node, "image/png", image):
        tab.goto(url)
        expect(tab.locator("img")).to_have_js_property("naturalWidth", 7)


@pytest.mark.parametrize(
    "content_type",
    ["text/html", "application/xhtml+xml", "text/xml", "image/svg+xml", "audio/wav, text/html", "video/webm;,text/xml"],
)
def test_stored_script_does_not_run(tab: Page, node: Cluster, content_type: str) -> None:
    url, _ = store(node, content_type, SVG if "svg" in content_type else HTML)
    tab.goto(url)
    state = tab.evaluate("[document.querySelectorAll('script').length, document.documentElement.id, origin]")
    assert state == [1, "", "null"]


def test_page_that_is_stored_as_sound_is_not_parsed(tab: Page, node: Cluster) -> None:
    url, _ = store(node, "audio/wav", HTML)
    tab.goto(url)
    expect(tab.locator("video")).to_have_count(1)
    expect(tab.locator("script")).to_have_count(0)
