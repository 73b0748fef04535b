"""Extracts programs, files and shell commands from documentation pages.

A code block below a caption such as **`bank.py`** is part of that file. Blocks with the same caption are
concatenated. A block may consist of one snippet line, which the site replaces with a file of the repository.
"""

import re
from pathlib import Path
from typing import Final

__all__ = [
    "DOCS",
    "PAGES",
    "README",
    "ROOT",
    "STORE_PAGE",
    "commands",
    "files",
    "is_file_block",
    "procedure",
    "python_blocks",
    "section_commands",
]

ROOT: Final = Path(__file__).resolve().parents[2]
README: Final = ROOT / "README.md"
DOCS: Final = ROOT / "docs"
PAGES: Final = [
    README,
    ROOT / "CONTRIBUTING.md",
    *sorted([*DOCS.rglob("*.md"), *ROOT.glob("design/*.md")]),
]
STORE_PAGE: Final = DOCS / "how-to" / "write-a-store.md"

_CAPTION: Final = r"^\*\*`([^`]+)`\*\*(?:, continued)?$"
_FILE: Final = re.compile(_CAPTION + r"\n\n```\w+\n(.*?)\n```$", re.MULTILINE | re.DOTALL)
_SNIPPET: Final = re.compile(r'--8<-- "(.+)"')
_CONSOLE: Final = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PYTHON: Final = re.compile(r"^```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)
#: The placeholder for the location of this repository.
_CLONE: Final = "/path/to/the/clone"


def python_blocks(page: Path) -> list[str]:
    """Return the text of each Python block."""
    return _PYTHON.findall(page.read_text("utf-8"))


def files(*pages: Path) -> dict[str, str]:
    """Return the content of each file that the pages tell the reader to create, by path."""
    parts: dict[str, list[str]] = {}
    for name, code in _FILE.findall("\n".join(page.read_text() for page in pages)):
        snippet = _SNIPPET.fullmatch(code)
        parts.setdefault(name, []).append((ROOT / snippet[1]).read_text() if snippet else code)
    return {name: "\n\n".join(blocks).rstrip("\n") + "\n" for name, blocks in parts.items()}


def commands(page: Path) -> list[list[str]]:
    """Return the commands of each console block, without their output."""
    return _commands(page.read_text())


def section_commands(page: Path, heading: str) -> list[list[str]]:
    """Return the commands of each console block between a heading and the next, of any level."""
    _, rest = page.read_text().split(f"## {heading}\n")
    return _commands(rest.partition("\n##")[0])


def procedure(heading: str) -> list[list[str]]:
    """Return the commands of a section of the runbook, or of a page to which the runbook leads."""
    pages = [DOCS / "how-to" / f"{name}.md" for name in ("runbook", "recover", "upgrade-mosaik")]
    (page,) = [page for page in pages if f"## {heading}\n" in page.read_text()]
    return section_commands(page, heading)


def _commands(text: str) -> list[list[str]]:
    blocks: list[str] = _CONSOLE.findall(text.replace(_CLONE, str(ROOT)))
    return [[line[2:] for line in block.splitlines() if line.startswith("$ ")] for block in blocks]


def is_file_block(text: str, start: int) -> bool:
    """Return True if the block at this offset of a page has a file caption."""
    preceding_line = text[:start].rstrip().rpartition("\n")[2]
    return re.fullmatch(_CAPTION, preceding_line) is not None
