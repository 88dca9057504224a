"""The checker of the random programs finds each kind of fault, and accepts what the clients may do."""

import pytest
from model.model import COUNTER, EVENTUAL, STRONG

from histories import violation

PUT, DELETE, GET = {"op": "put", "value": "1"}, {"op": "delete"}, {"op": "get"}
ADD_1, ADD_4 = {"op": "increment", "by": 1}, {"op": "increment", "by": 4}
UNKNOWN, REFUSED = {"error": "outcome_unknown"}, {"error": "unavailable"}

# All calls of a history overlap, and start in this order.
HISTORIES = [
    (EVENTUAL, [(PUT, None), (DELETE, None), (GET, None)], None),
    (EVENTUAL, [(PUT, None), (DELETE, None), (GET, "1")], "order"),
    (EVENTUAL, [(GET, "1"), (PUT, UNKNOWN)], "order"),
    (EVENTUAL, [(PUT, UNKNOWN), (DELETE, None), (GET, "1")], None),
    (EVENTUAL, [(PUT, REFUSED), (GET, "1")], "denies"),
    (EVENTUAL, [({**PUT, "deadline_ms": 1}, {"error": "deadline", "unwritten": True}), (GET, "1")], "denies"),
    (EVENTUAL, [(PUT, {"error": "unexpected"})], "failed"),
    (COUNTER, [(ADD_1, UNKNOWN), (GET, "2")], "twice"),
    (COUNTER, [(ADD_1, UNKNOWN), (GET, "1"), (ADD_4, 4), (GET, "4")], None),
    (STRONG, [(ADD_1, UNKNOWN), (GET, "1"), (ADD_4, 4), (GET, "4")], "wrong"),
    (STRONG, [(ADD_1, 5), (ADD_4, 4), (GET, "5")], None),
    (STRONG, [(ADD_1, 5), (GET, "5"), (ADD_4, 4)], "order"),
    (STRONG, [({**PUT, "only_if": "absent"}, {"error": "precondition_failed"}), (GET, "1")], "wrong"),
]


@pytest.mark.parametrize(("kind", "calls", "word"), HISTORIES)
def test_checker_names_the_broken_rule(kind, calls, word):
    history = []
    for started, (call, outcome) in enumerate(calls):
        result = outcome if isinstance(outcome, dict) else {"value": outcome}
        history.append({**call, "result": {**result, "started": started, "ended": len(calls) + started}})
    rule = violation(history, kind, is_ordered=True)
    assert rule is None if word is None else word in rule
