"""A reader of the clone can follow the first pages of the manual without building the site."""

import re
from itertools import pairwise
from pathlib import Path

import pytest

from tests.docs.blocks import name
from tests.docs.pages import DOCS, README, ROOT

INDEX = DOCS / "index.md"
GUIDES = [
    "join-a-group",
    "write-a-state-machine",
    "choose-storage",
    "write-a-store",
    "test-crash-recovery",
]
PATH = [DOCS / "tutorial.md", *(DOCS / "how-to" / f"{guide}.md" for guide in GUIDES)]
#: A cross-reference, an include, or a link to a page that only the site fills.
NEEDS_THE_SITE = re.compile(r"\[[^\]\n]+\]\[(?:mosaik[\w.]*)?\]|--8<--.*|\]\([^)]*\bapi/[^)]*\)")


def linked_pages(page: Path, line_start: str) -> list[Path]:
    """Return the targets of the links on the lines that begin with `line_start`, in order."""
    lines = [line for line in page.read_text("utf-8").splitlines() if line.startswith(line_start)]
    return [(page.parent / it).resolve() for it in re.findall(r"\]\(([^)#]+)", "".join(lines))]


@pytest.mark.parametrize("page", [README, INDEX, *PATH], ids=name)
def test_page_needs_no_site(page: Path) -> None:
    assert NEEDS_THE_SITE.findall(page.read_text("utf-8")) == []


@pytest.mark.parametrize("page", [README, INDEX], ids=name)
def test_table_of_pages_begins_with_the_path(page: Path) -> None:
    assert linked_pages(page, "|")[: len(PATH)] == PATH


def test_navigation_begins_with_the_path() -> None:
    listed = re.findall(r"\S+\.md", (ROOT / "mkdocs.yml").read_text().partition("\nnav:")[2])
    assert [DOCS / it for it in listed[: len(PATH) + 1]] == [INDEX, *PATH]


def test_each_page_points_to_the_next() -> None:
    for page, following in pairwise(PATH):
        assert linked_pages(page, "Continue with ")[:1] == [following]
