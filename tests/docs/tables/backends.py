"""The options of storage URLs, each described in the docstring of the class that takes it."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from bench.report import DOCS
from mosaik.storage import LmdbLogStore, RocksDbLogStore, Seconds
from mosaik.storage.backends.sql.dialect import ServerOptions
from mosaik.storage.backends.sql.mariadb import MariaDBOptions
from mosaik.storage.backends.sql.postgres import PostgresOptions
from mosaik.storage.server_url import _SYNONYMS
from mosaik.storage.snapshots.s3 import _Options as S3Options


def described(documented: type) -> dict[str, str]:
    """Return the entries under `Args:` or `Attributes:` in a docstring, with the default of a duration."""
    text = re.sub(r"\n {8}", " ", inspect.getdoc(documented) or "").replace("``", "`")
    block = re.split(r"(?:Args|Attributes):\n", text)[1].partition("\n\n")[0]
    entries = dict(re.findall(r"^ {4}([\w, ]+): (.*)", block, re.MULTILINE))
    entries.pop("path", None)
    if issubclass(documented, msgspec.Struct):
        for field in msgspec.structs.fields(documented):
            if field.name in entries and isinstance(field.default, Seconds):
                entries[field.name] += f" The default is {float(field.default):g} s."
    return entries


def rows(scheme: str, entries: dict[str, str]) -> Iterator[str]:
    synonyms = {name: f" (or `{other}`)" for other, name in _SYNONYMS.get(scheme, {}).items()}
    for names, meaning in entries.items():
        shown = ", ".join(f"`{name}`{synonyms.get(name, '')}" for name in names.split(", "))
        yield f"| {shown} | {meaning} |"


def log_options() -> Iterator[str]:
    postgres = described(PostgresOptions)
    own = {*postgres, *ServerOptions.__struct_fields__}
    passed = ", ".join(name for name in PostgresOptions.__struct_fields__ if name not in own)
    yield "| Backend | Option | Meaning |"
    yield "|---|---|---|"
    for backend, entries in {
        "`lmdb`": described(LmdbLogStore),
        "`rocksdb`": described(RocksDbLogStore),
        "`postgresql`, `mariadb`": described(ServerOptions),
        "`postgresql`": {**postgres, passed: "Passed to libpq."},
        "`mariadb`": described(MariaDBOptions),
    }.items():
        for row in rows(backend.strip("`"), entries):
            yield f"| {backend} {row}"


def tables() -> Iterator[tuple[Path, str, str]]:
    page = DOCS / "reference" / "storage-backends.md"
    yield page, "log-options", "\n".join(log_options())
    s3 = ["| `s3` option | Meaning |", "|---|---|", *rows("s3", described(S3Options))]
    yield page, "s3-options", "\n".join(s3)
