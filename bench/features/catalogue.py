"""The suites by name, and the selection of rows by pattern."""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

#: The variable of the environment that gives the workers the URL of a PostgreSQL server.
POSTGRES_VARIABLE: Final = "BENCH_POSTGRES_URL"
#: Each suite's function in `bench.features.suites`, and its arguments. Only a worker imports the
#: function, so an earlier commit that cannot define one suite's machine still runs the others.
SUITES: Final[dict[str, tuple[str, *tuple[object, ...]]]] = {
    "records-dataclass-1k": ("records:rows", "dataclass", 1000),
    "records-dataclass-100k": ("records:rows", "dataclass", 100_000),
    "records-frozen-100k": ("records:rows", "frozen", 100_000),
    "records-struct-1k": ("records:rows", "struct", 1000),
    "records-pydantic-1k": ("records:rows", "pydantic", 1000),
    "records-pydantic-100k": ("records:rows", "pydantic", 100_000),
    "records-nested-1k": ("records:rows", "nested", 1000),
    "records-on-disk-100k": ("records:rows", "dataclass", 100_000, "file"),
    "jobs-dataclass-8k": ("jobs:rows", "dataclass", 8000),
    "jobs-dataclass-200k": ("jobs:rows", "dataclass", 200_000),
    "jobs-pydantic-8k": ("jobs:rows", "pydantic", 8000),
    "jobs-pydantic-200k": ("jobs:rows", "pydantic", 200_000),
    "shapes": ("shapes:rows",),
    "indexes": ("indexes:in_group",),
    "path-indexes": ("path_indexes:rows",),
    "unit-tests": ("indexes:in_unit_tests",),
    "interfaces": ("interfaces:rows",),
    "collections": ("collections:rows",),
    "streams": ("streams:rows",),
    "background": ("background:rows",),
    "key-value": ("key_value:rows",),
    "cli": ("cli:rows",),
    "storage-sqlite": ("storage:rows", "sqlite"),
    "storage-sqlite-encrypted": ("storage:rows", "sqlite", True),
    "storage-lmdb": ("storage:rows", "lmdb"),
    "storage-rocksdb": ("storage:rows", "rocksdb"),
    "storage-journal": ("storage:rows", "journal"),
    "first-use": ("first_use:rows",),
}


def patterns_in(suite: str, patterns: Sequence[str]) -> list[str]:
    """Return the ``ROW`` of each pattern ``SUITE[/ROW]`` that matches a suite."""
    parts = (pattern.partition("/") for pattern in patterns)
    return [row or "*" for suites, _, row in parts if fnmatchcase(suite, suites)]


def selects(pattern: str, name: str) -> bool:
    """Return whether a pattern matches a row. The name ``SUITE/*`` stands for all rows of a suite."""
    suite, _, row = name.partition("/")
    return any(row == "*" or fnmatchcase(row, each) for each in patterns_in(suite, [pattern]))
