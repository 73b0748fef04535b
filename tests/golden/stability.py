"""Tells stable names, commands and settings from provisional ones, as the reference's first page does.

That page is the only list. The recorded listings and the labels in the built site both follow it.
"""

from __future__ import annotations

import inspect
import re
import typing
from collections.abc import Iterable
from fnmatch import fnmatchcase
from functools import cache
from pkgutil import resolve_name
from typing import Any, Final

from tests.docs.pages import DOCS

__all__ = [
    "PAGE",
    "is_provisional_member",
    "public_names",
    "stable_commands",
    "stable_names",
    "stable_settings",
]

PAGE: Final = DOCS / "reference" / "api" / "index.md"


@cache
def _section(heading: str) -> str:
    return PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def _exports(paths: Iterable[str]) -> dict[str, Any]:
    """Return the objects at these dotted paths, with each module replaced by what it exports."""
    found: dict[str, Any] = {}
    for path in paths:
        if inspect.ismodule(value := resolve_name(path)):
            found |= {f"{path}.{name}": getattr(value, name) for name in sorted(value.__all__)}
        else:
            found[path] = value
    return found


def _last_part(path: str) -> str:
    return path.rpartition(".")[2]


@cache
def public_names() -> dict[str, Any]:
    """Return all that `mosaik` exports or the API reference shows, by dotted path."""
    pages = "".join(page.read_text() for page in PAGE.parent.glob("*.md"))
    return _exports(sorted({"mosaik", *re.findall(r"::: (\S+)", pages)}))


@cache
def stable_names() -> frozenset[str]:
    """Return the listed paths, and each other path that exports the same object by the same name."""
    listed = _exports(re.findall(r"\]\[(mosaik\S+?)\]", _section("Stable names")))
    stable = {(_last_part(path), id(value)) for path, value in listed.items()}
    same = (path for path, each in public_names().items() if (_last_part(path), id(each)) in stable)
    return frozenset({"mosaik.__version__", *same})


@cache
def _provisional_types() -> set[str]:
    names = set(map(_last_part, public_names())) - set(map(_last_part, stable_names()))
    return {name for name in names if name[0].isupper() and not hasattr(typing, name)}


def is_provisional_member(name: str, result: str) -> bool:
    """Return True if a stable class's member is provisional. ``result`` is its type, or its return type."""
    patterns = re.findall(r"`([\w*]+)`", _section("Provisional"))
    is_listed = any(fnmatchcase(name, pattern) for pattern in patterns)
    return is_listed or not _provisional_types().isdisjoint(re.findall(r"\w+", result))


def stable_commands() -> set[str]:
    """Return the commands as they are typed, such as ``mosaik log copy``."""
    return set(re.findall(r"`(mosaik [^`]+)`", _section("Stable commands")))


def stable_settings() -> set[str]:
    """Return the keys with their sections, such as ``storage.url``."""
    rows = [re.findall(r"`(\w+)`", line) for line in _section("Stable settings").splitlines()]
    return {f"{row[0]}.{key}" for row in rows for key in row[1:]}
