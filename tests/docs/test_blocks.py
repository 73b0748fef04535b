"""Every Python block of the documentation runs, in the order of its page, in an empty directory.

That code sets up its groups itself, without the harness.
"""

import ast
import asyncio
import re
from collections.abc import Iterator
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
#: Code that leaves a log in the working directory.
KEEPS_DATA = re.compile(r"data_dir=|with_log_storage\(|\bCluster\(")
FENCE = re.compile(r"^ *```(.*)$", re.MULTILINE)
LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.+)$", re.MULTILINE)
PAGE_PATH = re.compile(r"\b((?:docs|design)/[\w/-]+\.md)\b(?:#([\w-]+))?")
#: A heading, in quotes or after "see" or "follow", and the place that is said to have it.
MENTION = re.compile(
    r"""(?:"([^"]+)"|'([^']+)'|(?:[Ss]ee|[Ff]ollow) ([A-Z][\w ]+?)) in (?:mosaik's )?`*"""
    r"(the runbook|the manual|(?:docs|design)/[\w/-]+\.md)"
)
PLACES = {"the runbook": [DOCS / "how-to/runbook.md"], "the manual": [*DOCS.rglob("*.md")]}
NOT_SHIPPED = {"__pycache__", "build", "node_modules", "target"}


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
    run_blocks(page)


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [
        page
        for page in PAGES
        if page != README and any(KEEPS_DATA.search(str(it.parsed)) for it in blocks(page))
    ],
    ids=name,
)
def test_page_that_keeps_data_runs_again_on_that_data(page: Path, empty_directory: Path) -> None:
    run_blocks(page)
    assert any(empty_directory.iterdir())
    run_blocks(page)


def run_blocks(page: Path) -> None:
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


def test_every_heading_and_page_that_the_code_names_exists() -> None:
    texts = [(path, text) for path in shipped_files() for text in texts_of(path)]
    assert any(MENTION.search(text) for _, text in texts)
    broken = {f"{path.relative_to(ROOT)}: {it}" for path, text in texts for it in missing_in(text)}
    assert sorted(broken) == []


@pytest.mark.parametrize(
    "source",
    [
        """text = ('see "No such '\n'heading" in the '\nf'runbook. {more}')""",
        '''"""It follows "No such\n    heading" in the manual."""''',
        "# See No such heading\n# in the runbook.",
        """text = "see 'Lost files' in mosaik's docs/glossary.md" """,
        """text = ("see docs/how-to/"\n"no-such-page.md")""",
        "# docs/how-to/runbook.md#no-such-heading",
    ],
)
def test_name_of_a_missing_heading_or_page_is_found(source: str, tmp_path: Path) -> None:
    path = tmp_path / "module.py"
    path.write_text(source)
    assert [it for text in texts_of(path) for it in missing_in(text)]


def shipped_files() -> Iterator[Path]:
    """Yield the files of the package, the examples and the deployments."""
    for top in ("mosaik", "examples", "deploy"):
        for directory, names, files in (ROOT / top).walk():
            names[:] = [it for it in names if it[0] != "." and it not in NOT_SHIPPED]
            yield from filter(Path.is_file, (directory / it for it in files))


def texts_of(path: Path) -> list[str]:
    """Return a file's text, or a module's comments and strings, each joined into one line."""
    texts = [source := path.read_text("utf-8", errors="replace")]
    if path.suffix == ".py":
        # The parser joins the parts of a string that is split over lines.
        values = [it.value for it in ast.walk(ast.parse(source)) if isinstance(it, ast.Constant)]
        comments = "\n".join(re.findall(r"(?:^|\s)(#:? .*)", source))
        texts = [comments, *(it for it in values if isinstance(it, str))]
    return [re.sub(r"\s*\n\s*(#:? )?", " ", text) for text in texts]


def missing_in(text: str) -> Iterator[str]:
    """Yield each mention of a page or a heading that does not exist."""
    for found in PAGE_PATH.finditer(text):
        page, anchor = ROOT / found[1], found[2]
        if not page.exists() or (anchor and anchor not in anchors(page)):
            yield found[0]
    for found in MENTION.finditer(text):
        *titles, place = found.groups()
        pages = [page for page in PLACES.get(place, [ROOT / place]) if page.exists()]
        if not any({*titles} & {*HEADING.findall(page.read_text("utf-8"))} for page in pages):
            yield found[0]


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    headings = HEADING.findall(page.read_text())
    return {re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in headings}
