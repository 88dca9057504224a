"""Runs the commands of the TypeScript tests."""

from __future__ import annotations

import subprocess
from pathlib import Path

from dev_cluster import TIMEOUT_SECONDS

HERE = Path(__file__).parent
CLIENT = (HERE / "../../clients/typescript").resolve()


def run(directory: Path, *command: str) -> str:
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout
