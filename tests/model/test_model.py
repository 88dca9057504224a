"""Random requests, batches and transactions have the results of a sequential model.

DUNLIN_MODEL_SEEDS=FIRST..END selects other seeds. A failure prints the shortest program that it has found to fail too.
"""

import os
from collections import Counter

import pytest

from programs import Generator, shrink
from run import Run

FIRST, END = map(int, os.environ.get("DUNLIN_MODEL_SEEDS", "0..3").split(".."))
STEPS = 80
SHRINK_ATTEMPTS = int(os.environ.get("DUNLIN_MODEL_SHRINKS", "60"))


def failure_of(nodes, program, tally):
    run = Run(nodes, tally)
    try:
        run.execute(program)
    except AssertionError as error:
        return str(error)
    finally:
        run.free_quotas()
    return None


@pytest.mark.parametrize("seed", range(FIRST, END))
def test_program_has_the_results_of_the_model(nodes, seed):
    program, tally = Generator(seed).program(STEPS), Counter()
    failures = [failure_of(nodes, program, tally)]
    if failures[0]:

        def fails(candidate):
            failures.append(failure_of(nodes, candidate, Counter()) or failures[-1])
            return failures[-1] is not failures[-2]

        steps = "\n".join(str(step)[:3000] for step in shrink(program, fails, SHRINK_ATTEMPTS))
        pytest.fail(f"seed {seed}: {failures[-1]}\n\nThe program:\n{steps}", pytrace=False)
    print(dict(tally))
    assert tally["checked"] > 5 * tally["transient"], f"too few requests had a result: {tally}"
