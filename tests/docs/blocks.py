"""Finds the Python blocks of a page that can run."""

from pathlib import Path

from sybil import Document, Example
from sybil.parsers.markdown import CodeBlockParser

from tests.docs.pages import ROOT, is_file_block


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def blocks(page: Path) -> list[Example]:
    document = Document.parse(
        str(page), CodeBlockParser(language="python", evaluator=lambda _: None)
    )
    # Blocks with a file caption, and the README's program, have their own tests.
    return [block for block in document if not is_file_block(document.text, block.start)]
