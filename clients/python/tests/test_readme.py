"""Runs and type-checks the examples in the README."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import Cluster

TEXT = (Path(__file__).parents[1] / "README.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_example_runs(example: str, cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    if "example.org" in example:
        compile(example, "README.md", "exec")
        return
    for number, url in enumerate(cluster.urls, start=8101):
        example = example.replace(f"http://127.0.0.1:{number}", url)
    example = example.replace("Client()", f"Client({cluster.urls[0]!r})")
    exec(compile(example, "README.md", "exec"), {})
    output = capsys.readouterr().out.splitlines()
    # A comment after a print call gives its expected output.
    for expected in re.findall(r"print\(.*\) +# (.*)$", example, re.MULTILINE):
        assert expected in output


def test_examples_pass_mypy(tmp_path: Path) -> None:
    for number, example in enumerate(EXAMPLES):
        (tmp_path / f"example_{number}.py").write_text(example)
    subprocess.run([sys.executable, "-m", "mypy", tmp_path], cwd=Path(__file__).parents[1], check=True)
