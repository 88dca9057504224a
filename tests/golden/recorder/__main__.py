"""Records the data directories of a release in tests/golden/clusters. Usage: python3 tests/golden/recorder BINARY"""

import shutil
import sys
import tempfile
from pathlib import Path

from cluster import Cluster
from dataset import Dataset
from recording import Recording

CLUSTERS = Path(__file__).resolve().parent.parent / "clusters"


def main(binary: Path) -> None:
    for kind, form in [("init", Recording.init), ("joined", Recording.join)]:
        with tempfile.TemporaryDirectory() as directory:
            cluster = Cluster(binary, Path(directory))
            target = CLUSTERS / cluster.run("--version").split()[1] / kind
            if target.exists():
                sys.exit(f"{target} exists. Delete it only if that version has not been released.")
            recording = Recording(Dataset(cluster))
            saved = Path(directory) / "saved"
            try:
                form(recording)
                recording.fill()
                recording.describe()
                recording.fail()
                recording.save(saved)
                recording.verify()
            finally:
                cluster.kill(*cluster.processes)
            shutil.copytree(saved, target)
            print(f"recorded {target}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
