"""The bulk operations. Each starts with the dataset in the newest cluster, unless the table says otherwise."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass

from dataset import CONFLICT, PREFIX, Dataset
from rig import Rig, call, send

DISK_FULL = 507
FILLER_BYTES = 200_000


def import_lines(rig: Rig, data: Dataset) -> None:
    data.load()


def export(rig: Rig, data: Dataset) -> None:
    file = rig.run("export", PREFIX, "--unencrypted")
    rig.start()
    rig.run("import", file)


def back_up(rig: Rig, data: Dataset) -> None:
    rig.run("backup", "--to", rig.directory / "backup", "--prefix", PREFIX)
    rig.run("restore", rig.directory / "backup", "--check")


def restore_in_place(rig: Rig, data: Dataset) -> None:
    back_up(rig, data)
    lost = [next(iter(data.values)), *([CONFLICT] if data.has_conflict else [])]
    for key in lost:
        call(f"{rig.url}/kv/{key}", "DELETE")
    rig.run("restore", rig.directory / "backup", "--force")


def restore_elsewhere(rig: Rig, data: Dataset) -> None:
    rig.run("backup", "--to", rig.directory / "backup")
    rig.start()
    rig.run("restore", rig.directory / "backup")


def delete_prefix(rig: Rig, data: Dataset) -> None:
    rig.run("delete", "--prefix", PREFIX, "--yes")
    data.values.clear()
    data.has_conflict = False


def convert(rig: Rig, data: Dataset) -> None:
    data.settings["consistency"] = "strong"
    data.configure()


def grow(rig: Rig, data: Dataset) -> None:
    rig.clusters[-1].join("node4", call(rig.url + "/admin/tickets", "POST", {})["ticket"])
    rig.run("cluster", "apply", "--add", "node4", "--wait", "--timeout", "5m")


def fill_disk(rig: Rig, data: Dataset) -> None:
    """Fills the disk with other keys. The dataset must stay readable, and deleting them must free the nodes."""
    filler = bytes(FILLER_BYTES)
    for number in itertools.count():
        status, _, content = send(f"{rig.url}/kv/filler/{number}", "PUT", filler)
        if status == DISK_FULL:
            break
        assert status == 201, content
    data.check()
    rig.run("delete", "--prefix", "filler/", "--yes")
    rig.wait_for(lambda: call(rig.url + "/cluster").get("full_nodes"), lambda nodes: not nodes)


@dataclass(frozen=True)
class Operation:
    run: Callable[[Rig, Dataset], None]
    # A node may write this multiple of the dataset. A strong write is stored in a vote, as a value and as a change, and
    # compaction can copy each.
    written: int
    # The quota, as a multiple of the dataset. A history needs room for the changes by clients.
    room: float = 1.25
    room_with_history: float = 1.25
    # The settings that the namespace lacks at the start.
    pending: tuple[str, ...] = ()
    starts_empty: bool = False
    needs_small_disk: bool = False


OPERATIONS = {
    "import": Operation(import_lines, written=10, room_with_history=4, starts_empty=True),
    "export": Operation(export, written=10),
    "backup": Operation(back_up, written=2),
    "restore_in_place": Operation(restore_in_place, written=10),
    "restore_elsewhere": Operation(restore_elsewhere, written=10),
    "prefix_deletion": Operation(delete_prefix, written=5, room_with_history=4),
    "conversion": Operation(convert, written=2, pending=("consistency", "history_ms")),
    "growing": Operation(grow, written=2),
    "filling": Operation(fill_disk, written=0, needs_small_disk=True),
}
