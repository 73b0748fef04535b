"""The guides for backend authors match the examples and the interfaces."""

from __future__ import annotations

import re

import msgspec

from mosaik.storage import BackendSpec, Batch, Capability, Change, Description, LogStore, Storage
from tests.docs.pages import DOCS, PACKED_PAGE, ROOT, commands, files, python_blocks

STORE_PAGE = DOCS / "how-to" / "write-a-store.md"
STORE_REFERENCE = DOCS / "reference" / "custom-stores.md"
PACKAGE = ROOT / "examples" / "mosaik-storage-file"


def test_packed_page_creates_every_file_of_the_example_package() -> None:
    created_by_commands = {"README.md", "src/mosaik_storage_file/py.typed"}
    shown = files(PACKED_PAGE)
    existing = {
        str(path.relative_to(PACKAGE))
        for path in PACKAGE.rglob("*")
        if path.is_file() and path.suffix in {".py", ".toml", ".md", ".typed"}
    }
    assert existing == {*shown, *created_by_commands, "tests/test_store.py"}
    assert shown == {name: (PACKAGE / name).read_text() for name in shown}
    setup = " ".join(commands(PACKED_PAGE)[0])
    assert all(path in setup for path in created_by_commands)


def test_store_page_shows_the_journal_example() -> None:
    block = python_blocks(STORE_PAGE)[0]
    _docstring, _, example = (ROOT / "examples" / "journal.py").read_text().partition("\n\n")
    assert block == example


def test_tables_list_every_member_field_and_capability() -> None:
    names = [
        *(name for name in vars(Storage) if not name.startswith("_")),
        *(name for name in vars(LogStore) if name.startswith("backend_")),
        *Storage.__annotations__,
        *(f.name for each in (Batch, Change, Description) for f in msgspec.structs.fields(each)),
        *BackendSpec.__struct_fields__,
        *(each.name for each in Capability),
    ]
    text = STORE_REFERENCE.read_text() + PACKED_PAGE.read_text()
    cells = " ".join(re.findall(r"^\| (.*?) \|", text, re.MULTILINE))
    assert [name for name in names if not re.search(rf"`{name}[`(]", cells)] == []
