"""A limit on the size of a response counts what is sent, although JSON needs six bytes for a control character."""

import pytest

from run import data_of, json_bytes

VALUE = bytes(256 << 10)
KEYS = [f"history/escaped/{number:02}" for number in range(12)]


@pytest.fixture(scope="module", autouse=True)
def values(nodes):
    for key in KEYS:
        assert nodes.send("PUT", f"/kv/{key}?timeout=60s", VALUE)["status"] == 201


@pytest.mark.parametrize(
    ("path", "field", "limit"), [("/kv?values=true&", "items", 8 << 20), ("/changes?", "changes", 4 << 20)]
)
def test_page_ends_at_its_limit_and_the_next_one_continues(nodes, path, field, limit):
    pages = [page[field] for page in nodes.pages(path + "prefix=history/escaped/")]
    assert sorted((item["key"], data_of(item)) for page in pages for item in page) == [(key, VALUE) for key in KEYS]
    assert (max(map(len, pages)) - 1) * json_bytes(VALUE) < limit


def test_batch_has_at_most_16_mib_of_values(nodes):
    response = nodes.send("POST", "/batch?timeout=60s", {"ops": [{"op": "get", "key": key} for key in KEYS]})
    assert 15 << 20 < len(response["data"]) < 16 << 20
