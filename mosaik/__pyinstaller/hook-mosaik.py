"""Tells PyInstaller what mosaik loads by name, which no import statement shows."""

from importlib import import_module
from importlib.metadata import entry_points
from importlib.util import find_spec
from pathlib import Path

import mosaik

_hooks = import_module("PyInstaller.utils.hooks")
_package = Path(mosaik.__file__).parent
#: The test tools would bring pytest and Hypothesis. Alembic reads the migrations as files.
_LEFT_OUT = ("mosaik.testing", "mosaik.pytest_plugin", "mosaik.migrations", "mosaik.__")
_DRIVERS = ("google_crc32c", "lmdb.verify", "psycopg", "pymysql")
_plugins = [*entry_points(group="mosaik.storage"), *entry_points(group="mosaik.snapshots")]


def _module_of(file: Path) -> str:
    return ".".join(file.relative_to(_package.parent).with_suffix("").parts).removesuffix(
        ".__init__"
    )


_modules = [*map(_module_of, _package.rglob("*.py")), *(point.module for point in _plugins)]
hiddenimports = [name for name in _modules if not name.startswith(_LEFT_OUT)]
hiddenimports += [name for name in _DRIVERS if find_spec(name.partition(".")[0])]

datas: list[tuple[str, str]] = [
    (str(_package / "etcd" / "messages.binpb"), "mosaik/etcd"),
    (str(_package / "migrations"), "mosaik/migrations"),
    (str(_package / "monitoring" / "dashboard"), "mosaik/monitoring/dashboard"),
]
# The metadata has the entry points, and PyJWT's version.
for _name in {point.dist.name for point in _plugins if point.dist}:
    datas += _hooks.copy_metadata(_name)
if find_spec("jwt"):
    datas += _hooks.copy_metadata("pyjwt")
