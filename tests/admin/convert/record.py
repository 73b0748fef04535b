"""Record `recorded.tar.xz`. Run this file with a Python that has mosaik 0.12.0, LMDB and RocksDB:

    /path/to/python tests/admin/convert/record.py

The scenes run in a copy of this package, so that its classes have the same module as in the tests, and
this repository's mosaik is not imported. One scene takes data of mosaik 0.11 from the git history.
"""

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
OLDER_DATA = "23523f6c:tests/golden/recorded/release-0.11.tar.xz"


def prepare(directory: Path) -> None:
    """Copy what the scenes need into their working directory."""
    package = directory / HERE.relative_to(ROOT)
    package.mkdir(parents=True)
    for each in package, package.parent, package.parent.parent:
        (each / "__init__.py").touch()
    for name in "machines.py", "scenes.py":
        shutil.copy(HERE / name, package)
    shutil.copy(ROOT / "examples" / "journal.py", directory)
    older = subprocess.check_output(["git", "show", OLDER_DATA], cwd=ROOT)
    (directory / "release-0.11.tar.xz").write_bytes(older)


def main() -> None:
    with TemporaryDirectory() as name:
        directory = Path(name)
        prepare(directory)
        scenes = [sys.executable, "-m", "tests.admin.convert.scenes"]
        subprocess.run(scenes, cwd=directory, check=True)
        with tarfile.open(HERE / "recorded.tar.xz", "w:xz") as archive:
            for path in sorted((directory / "recorded").iterdir()):
                archive.add(path, path.name)


if __name__ == "__main__":
    main()
