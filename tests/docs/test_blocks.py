"""Every Python block of the documentation runs, in the order of its page, in an empty directory.

That code sets up its groups itself, without the harness.
"""

from __future__ import annotations

import ast
import asyncio
import re
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

from tests.docs.blocks import blocks, name
from tests.docs.pages import DOCS, PAGES, README, ROOT

#: Code blocks in these languages are not run.
NOT_RUN = {"text", "console", "toml", "yaml", "mermaid", "bash", "ini", "sql", "diff"}
#: These run the simulator, start processes or wait for default timeouts.
SLOW_PAGES = {"testing.md", "search-for-bugs.md", "join-a-group.md"}
FENCE = re.compile(r"^ *```(.*)$", re.MULTILINE)
LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.+)$", re.MULTILINE)


@pytest.fixture
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=[pytest.mark.slow] * (page.name in SLOW_PAGES))
        for page in PAGES
        if page != README and blocks(page)
    ],
    ids=name,
)
def test_python_blocks_of_a_page_run_in_order(
    page: Path, empty_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if page.name == "monitor.md":  # A global provider would stay for all later tests.
        monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", None)
    namespace: dict[str, Any] = {"__name__": "__main__"}
    with asyncio.Runner() as runner:
        for block in blocks(page):
            # Pad with blank lines so that a traceback shows the page's line numbers.
            source = "\n" * block.line + str(block.parsed)
            code = compile(
                source, str(page), "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True
            )
            if code.co_flags & 0x80:  # a coroutine: the block awaits at its top level
                runner.run(_run(code, namespace))
            else:
                exec(code, namespace)


async def _run(code: CodeType, namespace: dict[str, Any]) -> None:
    await eval(code, namespace)


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_every_code_block_names_its_language(page: Path) -> None:
    opening = FENCE.findall(page.read_text())[::2]
    assert not [language for language in opening if language not in NOT_RUN | {"python"}]


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_relative_links_and_anchors_exist(page: Path) -> None:
    broken: list[str] = []
    for link in LINK.findall(page.read_text()):
        if link.startswith(("http://", "https://", "mailto:")):
            continue
        target, _, anchor = link.partition("#")
        other = (page.parent / target).resolve() if target else page
        if not other.exists() or (anchor and anchor not in anchors(other)):
            broken.append(link)
    assert not broken


def test_navigation_lists_every_guide() -> None:
    listed = re.findall(r"how-to/\S+\.md", (ROOT / "mkdocs.yml").read_text())
    assert not set(DOCS.glob("how-to/*.md")) - {DOCS / page for page in listed}


def test_runbook_links_to_every_section_that_a_message_or_alert_names() -> None:
    sources = [*ROOT.glob("mosaik/**/*.py"), ROOT / "deploy/prometheus/alerts.yml"]
    mention = re.compile(r"""(?:[Ss]ee|follow) ["']?([A-Z][\w ]+?)["']? in the runbook""")
    titles = {title for path in sources for title in mention.findall(path.read_text("utf-8"))}
    runbook = (DOCS / "how-to/runbook.md").read_text()
    assert titles
    assert {title for title in titles if f"[{title}](" not in runbook} == set()


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    headings = HEADING.findall(page.read_text())
    return {re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in headings}
