"""The guides for backend authors match the examples and the interfaces."""

from __future__ import annotations

import inspect
import re

import msgspec

from mosaik.storage import Batch, Capability, Change, Description, Engine, EnginePlugin, Storage
from tests.docs.pages import DOCS, ENGINE_PAGE, ROOT, commands, files, python_blocks

STORE_PAGE = DOCS / "how-to" / "write-a-store.md"
STORE_REFERENCE = DOCS / "reference" / "custom-stores.md"
PACKAGE = ROOT / "examples" / "mosaik-storage-file"


def test_engine_page_creates_every_file_of_the_example_package() -> None:
    created_by_commands = {"README.md", "src/mosaik_storage_file/py.typed"}
    shown = files(ENGINE_PAGE)
    existing = {
        str(path.relative_to(PACKAGE))
        for path in PACKAGE.rglob("*")
        if path.is_file() and path.suffix in {".py", ".toml", ".md", ".typed"}
    }
    assert existing == {*shown, *created_by_commands, "tests/test_engine.py"}
    assert shown == {name: (PACKAGE / name).read_text() for name in shown}
    setup = " ".join(commands(ENGINE_PAGE)[0])
    assert all(path in setup for path in created_by_commands)


def test_store_page_shows_the_journal_example() -> None:
    block = python_blocks(STORE_PAGE)[0]
    _docstring, _, example = (ROOT / "examples" / "journal.py").read_text().partition("\n\n")
    assert block == example


def test_tables_list_every_member_field_and_capability() -> None:
    names = [
        *(name for each in (Storage, Engine) for name in vars(each) if not name.startswith("_")),
        *Storage.__annotations__,
        *(f.name for each in (Batch, Change, Description) for f in msgspec.structs.fields(each)),
        *inspect.signature(EnginePlugin).parameters,
        *(each.name for each in Capability),
    ]
    text = STORE_REFERENCE.read_text() + ENGINE_PAGE.read_text()
    cells = " ".join(re.findall(r"^\| (.*?) \|", text, re.MULTILINE))
    assert [name for name in names if not re.search(rf"`{name}[`(]", cells)] == []
