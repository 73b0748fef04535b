"""The wheel contains the package, its type marker, its migrations and its entry points."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> zipfile.ZipFile:
    directory = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    (built,) = directory.glob("*.whl")
    return zipfile.ZipFile(built)


@pytest.mark.slow
def test_wheel_contains_package_types_and_migrations(wheel: zipfile.ZipFile) -> None:
    names = set(wheel.namelist())
    assert {"mosaik/etcd/messages.proto", "mosaik/etcd/messages.binpb"} <= names
    assert {"mosaik/__init__.py", "mosaik/py.typed", "mosaik/migrations/env.py"} <= names
    assert {f"mosaik/monitoring/dashboard/{name}" for name in ("index.html", "main.js")} <= names
    assert any(name.startswith("mosaik/migrations/versions/") for name in names)
    assert any(name.startswith("mosaik/migrations/versions/sqlite/") for name in names)
    assert not [name for name in names if name.split("/")[0] in {"tests", "bench", "docs"}]


def test_wheel_registers_the_backends_and_the_command(wheel: zipfile.ZipFile) -> None:
    (path,) = (name for name in wheel.namelist() if name.endswith("entry_points.txt"))
    text = wheel.read(path).decode()
    assert "mosaik = mosaik.cli:main" in text
    for scheme in ("memory", "sqlite", "lmdb", "rocksdb"):
        assert f"\n{scheme} = mosaik.storage." in text


@pytest.mark.slow
def test_wheel_works_without_extras(wheel: zipfile.ZipFile, tmp_path: Path) -> None:
    """With the drivers hidden, the backend list says how to install each."""
    wheel.extractall(tmp_path)
    program = (
        "import sys\n"
        "for name in ('sqlalchemy', 'alembic', 'lmdb', 'rocksdict', 'uvloop', 'rich', 'pytest'):\n"
        "    sys.modules[name] = None\n"
        "import mosaik, mosaik.storage, mosaik.cli\n"
        "assert mosaik.__file__.startswith(sys.argv[1]), mosaik.__file__\n"
        "[getattr(mosaik, name) for name in mosaik.__all__]\n"
        "sys.exit(mosaik.cli.main(['storage', 'list']))\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "lmdb: " in done.stdout
    assert "mosaik-raft[lmdb]" in done.stdout
