"""An MkDocs hook that fails the build unless every public name and member has an anchor in the site.

The names come from the imported objects, and not from the source that the site is built from.
"""

import inspect
import logging
import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from typing import Any


def on_post_build(config: Any) -> None:
    shown = re.findall(r"::: (\S+)", _read(config.docs_dir, "*.md"))
    anchors = set(re.findall(r' id="(mosaik[\w.]*)"', _read(config.site_dir, "*.html")))
    if missing := sorted(set(_public_names(shown)) - anchors):
        logging.getLogger("mkdocs.hooks").warning("the API reference lacks %s", ", ".join(missing))


def _read(root: str, pattern: str) -> str:
    return "".join(page.read_text() for page in Path(root, "reference", "api").glob(pattern))


def _exports(path: str) -> dict[str, Any]:
    value = resolve_name(path)
    if inspect.ismodule(value):
        return {f"{path}.{name}": getattr(value, name) for name in value.__all__}
    return {path: value}


def _public_names(shown: list[str]) -> Iterator[str]:
    public = {name: value for path in shown for name, value in _exports(path).items()}
    # The top-level package repeats names that other pages show.
    known = set(map(id, public.values()))
    public |= {name: value for name, value in _exports("mosaik").items() if id(value) not in known}
    for path, value in public.items():
        if "._" in path:
            continue
        yield path
        if inspect.isclass(value) and path.endswith(f".{value.__name__}"):  # not an alias
            own = [base for base in value.__mro__ if base.__module__.startswith("mosaik")]
            yield from (f"{path}.{name}" for base in own for name in vars(base) if name[0] != "_")
