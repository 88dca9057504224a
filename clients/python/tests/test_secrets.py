"""Tests that messages and logs contain no credentials and no session ids."""

import logging
import traceback

import pytest
from proxy import Reply, proxy

from dunlin import Options, errors

SECRET = "q7w2m9x4k1z8v5b3n6c0j2h7g4f9d1s5"


def assert_hidden(error):
    assert SECRET[12:] not in "".join(traceback.format_exception(error)) + repr(error)


@pytest.mark.parametrize(
    "url", ["http://127.0.0.1/?access_token={}", "ada:{}@127.0.0.1", "http://ada:{}/x@127.0.0.1", "http://a:1/{}@[::1]"]
)
def test_invalid_url_is_not_quoted(connect, url):
    with pytest.raises(ValueError, match="URL 1") as raised:
        connect(url.format(SECRET))
    assert_hidden(raised.value)


def test_password_in_a_url_is_sent_but_not_shown(connect, cluster, key, caplog):
    caplog.set_level(logging.DEBUG)
    sent = set()

    def forward(call):
        sent.add(call.headers.pop("authorization"))
        return call.forward(cluster.urls[0])

    with proxy(forward) as front:
        db = connect(front.url.replace("//", f"//ada:{SECRET}@"), options=Options(retry_for=0))
        db.put(key, "")
        front.respond = lambda _: Reply(502)
        with pytest.raises(errors.OutcomeUnknown, match=front.url) as raised:
            db.get(key)
    assert sent == {"Basic YWRhOnE3dzJtOXg0azF6OHY1YjNuNmMwajJoN2c0ZjlkMXM1"}
    assert_hidden(raised.value)
    assert SECRET not in caplog.text


def test_session_id_is_neither_logged_nor_in_errors(db, caplog):
    caplog.set_level(logging.DEBUG)
    with pytest.raises(errors.NotFound, match=f"sessions/{SECRET[:8]}") as raised:
        _ = db.get(f"sessions/{SECRET}").value
    assert_hidden(raised.value)
    with pytest.raises(ValueError, match="dunlin-meta-token") as raised:
        db.put("sessions/a", "", metadata={"token": SECRET + "\n"})
    assert_hidden(raised.value)
    assert SECRET not in caplog.text
