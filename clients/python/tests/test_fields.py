"""Conditions on JSON fields in transactions, and increments of fields."""

from __future__ import annotations

from typing import Any

import pytest

from dunlin import Compare, Increment, errors


@pytest.mark.parametrize("prefix", ["", "strong/"])
def test_increment_of_a_field_returns_the_sum(db: Any, key: str, prefix: str) -> None:
    key = prefix + key
    db.put(key, '{"price": 1.10, "left": 1}')
    assert db.increment(key, 2**53, field="/left") == 2**53 + 1
    assert db.batch([Increment(key, -(2**53), field="/left")]) == [1]
    with pytest.raises(errors.NotIncrementable):
        db.increment(key, field="/price")
    assert db.get(key).text == '{"price": 1.10, "left": 1}'


def test_transaction_takes_one_if_any_is_left(db: Any, key: str) -> None:
    key = "strong/" + key
    take = [Compare(key, where=[{"field": "/left", "ge": 1}])], [Increment(key, -1, field="/left")]
    assert not db.txn(*take)
    db.put(key, '{"left": 1}')
    assert db.txn(*take).results == [0]
    assert not db.txn(*take)
    db.put(key, '{"left": 1,}')
    with pytest.raises(errors.ValuesSkipped):
        db.txn(*take)
