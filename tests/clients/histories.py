"""Decides whether the calls on one key, with their results, agree with the sequential model.

A history is a list of records. A record is a call together with the result that its runner has printed.
"""

import json

from model.model import COUNTER, STRONG, State, apply

# Consecutive calls of these kinds may overlap.
OVERLAPPING = {"get", "increment"}
# The model predicts these errors.
OUTCOMES = {"precondition_failed", "not_found"}
FAILURES = {"unavailable", "outcome_unknown", "deadline"}


def step(kind, state, call):
    """Returns the result that a runner should print for a call, and the next state of its key."""
    op = {name: call[name] for name in ("op", "value", "by") if name in call}
    if "only_if" in call:
        op["if_none_match" if call["only_if"] == "absent" else "if_match"] = "*"
    if call["op"] == "patch":
        op["value"] = json.dumps(call["patch"])
    elif call["op"] == "touch":
        op["ttl"] = "600s"
    elif call["op"] == "update":
        return {"value": None}, apply(kind, state, {**op, "op": "increment"})[1]
    result, state = apply(kind, state, op)
    if result.code and (call["op"], result.code) != ("get", "not_found"):
        return {"error": result.code}, state
    return {"value": result.data and json.loads(result.data)}, state


def is_definite(record):
    """Returns whether the call has run exactly once. An `update` that gives up has not run."""
    error = record["result"].get("error")
    return error is None or (error in OUTCOMES and record["op"] != "update")


def is_in_doubt(record):
    """Returns whether the call claims that it may have written, or may still write."""
    result = record["result"]
    is_unknown = result.get("error") in ("outcome_unknown", "deadline") and not result.get("unwritten")
    return is_unknown and record["op"] != "get"


def precedes(first, second, is_ordered):
    if not is_definite(first):
        return False
    if is_ordered and not (first["op"] == second["op"] and first["op"] in OVERLAPPING):
        return first["result"]["started"] < second["result"]["started"]
    return first["result"]["ended"] < second["result"]["started"]


def agrees(record, expected, kind):
    # The sum that a counter returns may lack concurrent increments.
    if not is_definite(record) or (kind == COUNTER and record["op"] == "increment"):
        return True
    result = record["result"]
    if "error" in result:
        return expected == {"error": result["error"]}
    value = result["value"]
    return expected == {"value": json.loads(value) if isinstance(value, str) else value}


def is_linearizable(records, kind, is_ordered):
    """Searches for an order of all definite calls, and of some others, in which the model has the same results."""
    numbered = list(enumerate(records))
    before = [{index for index, other in numbered if precedes(other, record, is_ordered)} for record in records]
    required = {index for index, record in numbered if is_definite(record)}
    pending, seen = [(frozenset(), State())], set()
    while pending:
        done, state = pending.pop()
        if required <= done:
            return True
        for index, record in numbered:
            if index not in done and before[index] <= done:
                expected, next_state = step(kind, state, record)
                node = (done | {index}, next_state)
                if agrees(record, expected, kind) and node not in seen:
                    seen.add(node)
                    pending.append(node)
    return False


def is_possible(records, kind, is_ordered):
    if kind == STRONG:
        return is_linearizable(records, kind, is_ordered)
    # Reads of an eventual key may disagree about a write in progress, so each may have its own order.
    writes = [record for record in records if record["op"] != "get"]
    reads = [record for record in records if record["op"] == "get"]
    return all(is_linearizable(writes + read, kind, is_ordered) for read in [[], *([each] for each in reads)])


def violation(history, kind, is_ordered):
    """Returns the rule that the history breaks, if any. `is_ordered` requires the order in which the calls started."""
    for record in history:
        error = record["result"].get("error")
        if error not in {None, *OUTCOMES, *FAILURES} or (error == "deadline" and "deadline_ms" not in record):
            return f"a call has failed with {error}"
    effective = [record for record in history if is_definite(record) or is_in_doubt(record)]
    if is_possible(effective, kind, is_ordered):
        return None
    if is_possible(effective, kind, is_ordered=False):
        return "the calls have not taken effect in the order in which they started"
    if is_possible([record for record in history if is_definite(record) or record["op"] != "get"], kind, False):
        return "a write has taken effect, although its error denies that"
    return "a write was lost or applied twice, or a result is wrong"


def describe(history):
    lines = []
    for record in sorted(history, key=lambda record: record["result"]["started"]):
        call = {name: value for name, value in record.items() if name not in ("key", "result", "round")}
        result = dict(record["result"])
        times = f"{result.pop('started')}..{result.pop('ended')}"
        lines.append(f"  round {record['round']}, {times}: {json.dumps(call)} -> {json.dumps(result)}")
    return "\n".join(lines)
