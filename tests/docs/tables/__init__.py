"""The tables of the documentation that are generated from the code.

Each module of this package has a function `tables`, which yields the page, the name and the text of its
tables. `make docs` writes them between the comments `NAME: begin` and `NAME: end` of their pages, and
`test_tables.py` fails if a page is stale.
"""

from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules


def tables(modules: Sequence[str] = ()) -> Iterator[tuple[Path, str, str]]:
    """Yield the tables of the named modules, or of all."""
    for name in modules or [it.name for it in iter_modules(__path__) if it.name[0] != "_"]:
        yield from import_module(f"{__name__}.{name}").tables()
