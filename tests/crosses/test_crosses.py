"""Crosses the settings of a namespace, alone and in pairs, with the bulk operations and the sizes of values.

By default this runs a sample with little data. DUNLIN_CROSSES=all runs the whole table, which needs the right to mount.
"""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from dataset import PREFIX, SETTINGS, Dataset, Size
from operations import DISK_FULL, OPERATIONS, Operation
from rig import Rig, call

MIB = 1 << 20
IS_SAMPLE = os.environ.get("DUNLIN_CROSSES") != "all"
SAMPLE_SEED = 2561
SAMPLE_CASES = 3

SIZES = {"small": Size(3000, 100), "medium": Size(300, 100_000), "large": Size(8, 3 * MIB)}
SAMPLE_SIZES = {"small": Size(100, 100), "medium": Size(10, 100_000)}

# What a key costs besides its bytes: in a quota, and in the pages that its writes sync.
KEY_QUOTA_BYTES = 100
KEY_WRITTEN_BYTES = 8 << 10
# What a node writes and holds without any job, mostly to prepare a segment of its log.
BASE_WRITTEN_BYTES = 96 * MIB
BASE_MEMORY_BYTES = 192 * MIB
# The memory of a node may grow by this multiple of the dataset. That of a command does not depend on it.
MEMORY_MULTIPLE = 4
COMMAND_MEMORY_BYTES = 256 * MIB
# The records that may remain of a cluster without keys, and the time for the others to go.
REMAINING_BYTES = 8 << 10
FREEING_SECONDS = 180
# The outcome of an upload is kept for a day. A case uploads a large value twice at most.
UPLOAD_OUTCOME_BYTES = 2 << 10

Case = tuple[tuple[str, ...], str, str]


def is_possible(case: Case) -> bool:
    names, operation, size = case
    is_strong = operation == "conversion" or {"strong", "history"} & set(names)
    return "counters" not in names or (size == "small" and not is_strong)


def cases() -> list[Case]:
    settings = [*itertools.combinations(SETTINGS, 1), *itertools.combinations(SETTINGS, 2)]
    table = list(filter(is_possible, itertools.product(settings, OPERATIONS, SIZES)))
    if not IS_SAMPLE:
        return table
    quick = [case for case in table if len(case[0]) == 2 and case[1] != "filling" and case[2] in SAMPLE_SIZES]
    # A deleted counter keeps its space for half a minute.
    return random.Random(SAMPLE_SEED).sample([case for case in quick if "counters" not in case[0]], SAMPLE_CASES)


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with ExitStack() as cleanup:
        yield Rig(Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=tmp_path))), cleanup)


def use_small_disk(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = rig.directory / "disk"
    disk.mkdir()
    subprocess.run(["mount", "--types", "tmpfs", "--options", "size=600m", "tmpfs", disk], check=True)
    rig.cleanup.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
    monkeypatch.setattr(tempfile, "tempdir", str(disk))
    monkeypatch.setenv("DUNLIN_STORAGE_RESERVE_BYTES", "64MiB")


def prepare(data: Dataset, operation: Operation) -> None:
    """Turns the history on after the load. That is the state of a namespace whose changes have expired."""
    data.configure("consistency", "history_ms")
    if not data.are_counters:
        data.write_conflict()
    data.configure("history_ms", *operation.pending)
    if not operation.starts_empty:
        data.load()
        data.check()
    if "quota" in data.names:
        room = operation.room_with_history if "history" in data.names else operation.room
        needed = data.bytes() + KEY_QUOTA_BYTES * data.size.keys
        data.settings["max_bytes"] = int(room * needed) + 4 * data.size.value_bytes
    data.configure(*operation.pending)


def check_costs(
    rig: Rig, data: Dataset, operation: Operation, job_bytes: int, before: dict[int, tuple[int, int]]
) -> None:
    keys = data.size.keys + 2 * rig.neighbour_writes
    for pid, (written, memory) in rig.costs().items():
        written_before, memory_before = before.get(pid, (0, 0))
        print(f"node {pid}: wrote {written - written_before} bytes, and its memory grew by {memory - memory_before}")
        assert written - written_before <= BASE_WRITTEN_BYTES + operation.written * job_bytes + KEY_WRITTEN_BYTES * keys
        assert memory - memory_before <= BASE_MEMORY_BYTES + MEMORY_MULTIPLE * job_bytes
    assert rig.command_memory <= COMMAND_MEMORY_BYTES


def check_space_returns(rig: Rig, size: Size) -> None:
    rig.run("delete", "--prefix", PREFIX, "--yes")
    call(f"{rig.url}/admin/namespaces/{PREFIX}?force=true", "DELETE")
    uploads = 2 * size.keys if size.value_bytes > MIB else 0
    allowed = REMAINING_BYTES + UPLOAD_OUTCOME_BYTES * uploads
    rig.wait_for(rig.stored_bytes, lambda left: max(left) <= allowed, FREEING_SECONDS)


@pytest.mark.parametrize("case", cases(), ids=lambda case: "-".join([case[1], "+".join(case[0]), case[2]]))
def test_settings_do_not_break_a_bulk_operation(case: Case, rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    names, operation, size = case[0], OPERATIONS[case[1]], (SAMPLE_SIZES if IS_SAMPLE else SIZES)[case[2]]
    # The chunks of a deleted value are otherwise kept for ten minutes.
    monkeypatch.setenv("DUNLIN_STORAGE_CHUNK_GRACE", "5s")
    if "encryption" in names:
        monkeypatch.setenv("DUNLIN_STORAGE_ENCRYPTION_KEY", random.randbytes(32).hex())
    if operation.needs_small_disk:
        use_small_disk(rig, monkeypatch)
    rig.start()
    data = Dataset(rig, names, size)
    prepare(data, operation)

    job_bytes, before = data.bytes(), rig.costs()
    with rig.neighbour(frozenset({200, 201, 204, *([DISK_FULL, 404] if operation.needs_small_disk else [])})):
        operation.run(rig, data)
    assert not rig.neighbour_errors
    check_costs(rig, data, operation, job_bytes, before)
    data.check()
    assert data.settings.items() <= data.namespace().items()
    assert call(rig.url + "/cluster").get("encrypted", False) == ("encryption" in names)
    assert data.write(PREFIX + "0/new", data.value(0)) == 201
    check_space_returns(rig, size)
