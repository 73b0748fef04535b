"""The guides for backend authors match the examples and the interfaces."""

import re

import msgspec

from mosaik.storage import Batch, Capability, Storage
from tests.docs.pages import DOCS, ROOT, STORE_PAGE, python_blocks

STORE_REFERENCE = DOCS / "reference" / "custom-stores.md"


def test_store_page_shows_the_journal_example() -> None:
    block = python_blocks(STORE_PAGE)[0]
    _docstring, _, example = (ROOT / "examples" / "journal.py").read_text().partition("\n\n")
    assert block == example


def test_tables_list_every_member_field_and_capability() -> None:
    names = [
        *(name for name in vars(Storage) if not name.startswith("_")),
        *Storage.__annotations__,
        *(field.name for field in msgspec.structs.fields(Batch)),
        *(each.name for each in Capability),
    ]
    text = STORE_REFERENCE.read_text()
    cells = " ".join(re.findall(r"^\| (.*?) \|", text, re.MULTILINE))
    assert [name for name in names if not re.search(rf"`{name}[`(]", cells)] == []
