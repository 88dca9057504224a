"""Runs and type-checks the examples in the README, and runs those in the data modelling guide."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import Cluster, binary, dev_cluster

TEXT = (Path(__file__).parents[1] / "README.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_example_runs(example: str, cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    if "example.org" in example:
        compile(example, "README.md", "exec")
        return
    run_example(example, cluster, capsys)


def test_data_modelling_examples_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    guide = (Path(__file__).parents[3] / "docs/guide/data-modelling.md").read_text()
    script = "".join(re.findall(r"```sh\n(.*?)```", guide, re.DOTALL))
    chat, leaderboard = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    (tmp_path / "dunlin").symlink_to(Path(binary()).resolve())
    with dev_cluster("--nodes", "1") as cluster:
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "DUNLIN_URL": cluster.urls[0]}
        subprocess.run(["sh", "-euc", script], cwd=tmp_path, env=environment, check=True)
        run_example(chat, cluster, capsys)
        run_example(leaderboard, cluster, capsys)


def run_example(example: str, cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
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
    command = [sys.executable, "-m", "mypy", "--config-file=../../.ci/linters/pyproject.toml", str(tmp_path)]
    subprocess.run(command, cwd=Path(__file__).parents[1], check=True)
