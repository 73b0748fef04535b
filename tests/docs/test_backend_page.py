"""The how-to for backends is the example, line by line; what it tells people to type is tried in the soak."""

from __future__ import annotations

import inspect
import re

import msgspec
import pytest

from mosaik.storage import Batch, Capability, Change, Description, Engine, EnginePlugin, Storage
from tests.docs.backend_page import PAGE, commands, files
from tests.storage.backends.example_plugin import PACKAGE, ROOT

FILES = files()


def lines(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.strip()]


def test_it_has_every_file_that_makes_the_package() -> None:
    made = {"README.md", "src/mosaik_storage_file/py.typed"}  # by its commands
    own = {"tests/test_engine.py"}  # what no other package needs
    held = {
        str(path.relative_to(PACKAGE))
        for path in PACKAGE.rglob("*")
        if path.is_file() and path.suffix in {".py", ".toml", ".md", ".typed"}
    }
    assert held == {*FILES, *made, *own}
    assert all(any(path in each for each in commands()[0]) for path in made)


@pytest.mark.parametrize("name", FILES)
def test_its_files_are_those_of_the_example(name: str) -> None:
    assert lines(FILES[name]) == lines((PACKAGE / name).read_text())


def test_first_block_is_the_journal_example() -> None:
    block = PAGE.read_text().split("```python\n")[1].partition("```")[0]
    _, *example = lines((ROOT / "examples" / "journal.py").read_text())
    assert lines(block) == example
    assert len(block.splitlines()) <= 50


def test_tables_list_every_member_field_and_capability() -> None:
    names = [
        *(name for each in (Storage, Engine) for name in vars(each) if not name.startswith("_")),
        *Storage.__annotations__,
        *(f.name for each in (Batch, Change, Description) for f in msgspec.structs.fields(each)),
        *inspect.signature(EnginePlugin).parameters,
        *(each.name for each in Capability),
    ]
    cells = " ".join(re.findall(r"^\| (.*?) \|", PAGE.read_text(), re.MULTILINE))
    assert [name for name in names if not re.search(rf"`{name}[`(]", cells)] == []
