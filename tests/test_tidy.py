"""Repository conventions that can be checked automatically."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from tests.run import SELECTIONS

ROOT = Path(__file__).resolve().parent.parent

#: A longer file usually holds more than one concept.
MAX_LINES = 800
MAX_FUNCTION = 70
#: The maximum number of modules and subpackages in a package.
MAX_ENTRIES = 16

#: One word of prose, or of a snake_case or CamelCase name.
WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
#: Words for which docs/glossary.md has a standard term, and subjects that name no actor.
NONSTANDARD_TERMS = re.compile(
    r"heirs?|mend(s|ed|ing|able)?|rebirth|reborn|anew|rot(s|ted|ten)?|patience|landmarks?|loans?"
    r"|lend(s|ing)?|lent|whoever|somebody",
    re.IGNORECASE,
)

#: Local paths, unfinished work and references to documents outside the repository.
FORBIDDEN = [
    r"/w[o]rk/",
    r"\bTOD[O]\b",
    r"\bFIXM[E]\b",
    r"\bXX[X]\b",
    r"raise NotImplementedErro[r]$",
    r"breakpoin[t]\(",
    r"DESIG[N]\.md|MEMBERSHI[P]\.md|SEE[D]\.md|FACT[S]\.md",
    r"\b[Ii]ssue [AB]\b",
    r"extra-inde[x]|index-ur[l]",
]


@cache
def tracked(*patterns: str) -> list[Path]:
    """Return the matching files that git knows, or all matching files outside a git checkout."""
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *patterns],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if listed.returncode:
        return sorted(path for pattern in patterns for path in ROOT.rglob(pattern))
    return [path for line in listed.stdout.splitlines() if (path := ROOT / line).is_file()]


def library() -> list[Path]:
    return [path for path in tracked("*.py") if path.is_relative_to(ROOT / "mosaik")]


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_no_file_exceeds_the_line_limit() -> None:
    lengths = {name(path): len(path.read_text().splitlines()) for path in tracked("*.py")}
    assert {path: lines for path, lines in lengths.items() if lines > MAX_LINES} == {}


def test_no_function_exceeds_the_line_limit() -> None:
    # A constructor may be longer, because it lists the fields of a state.
    long = {
        f"{name(path)}: {function}": lines
        for path in library()
        for function, lines in functions(path)
        if lines > (100 if function == "__init__" else MAX_FUNCTION)
    }
    assert long == {}


def functions(path: Path) -> Iterator[tuple[str, int]]:
    """Yield each function's name and lines of code, not counting comments, blank lines and docstrings."""
    lines = path.read_text().splitlines()
    for node in ast.walk(parsed(path)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            explains = {
                number
                for each in ast.walk(node)
                if isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant)
                for number in range(each.lineno, (each.end_lineno or each.lineno) + 1)
            }
            numbers = range(node.lineno, (node.end_lineno or node.lineno) + 1)
            code = [
                number
                for number in numbers
                if number not in explains and lines[number - 1].strip(" ")[:1] not in {"", "#"}
            ]
            yield node.name, len(code)


def test_every_module_has_a_docstring() -> None:
    assert [name(path) for path in library() if not ast.get_docstring(parsed(path))] == []


def test_only_documented_modules_define_all() -> None:
    pages = "".join(path.read_text() for path in tracked("docs/reference/api/*.md"))
    documented = {"mosaik", *(each.replace(".", "/") for each in re.findall(r"::: (\S+)", pages))}
    defining = {name(path) for path in library() if "__all__" in assigned(parsed(path))}
    defining.discard("mosaik/testing/storage/rulebook/__init__.py")  # It imports only to register.
    assert {re.sub(r"(/__init__)?\.py$", "", each) for each in defining} <= documented


def assigned(module: ast.Module) -> set[str]:
    """Return the names that a module assigns at its top level."""
    return {
        target.id
        for node in module.body
        for target in (
            node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
        )
        if isinstance(target, ast.Name)
    }


def test_no_file_contains_a_forbidden_pattern() -> None:
    found = [
        (name(path), pattern)
        for path in tracked("*.py", "*.md", "*.toml", "Makefile")
        for pattern in FORBIDDEN
        if re.search(pattern, path.read_text())
    ]
    assert found == []


def test_every_sleep_in_the_library_has_a_comment() -> None:
    """The library waits for events. A sleep needs a comment that says why there is none."""
    lines = {path: path.read_text().splitlines() for path in library()}
    sleeps = [
        f"{name(path)}:{number}"
        for path, text in lines.items()
        for number, line in enumerate(text, 1)
        if re.search(r"\btime\.sleep\(", line) and "#" not in "".join(text[number - 2 : number + 2])
    ]
    assert sleeps == []


@pytest.mark.slow
def test_fast_and_slow_selections_together_hold_every_test_once() -> None:
    def collect(markers: str, path: str) -> list[str]:
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", markers, path]
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
        return [line for line in listed.stdout.splitlines() if "::" in line]

    # The selections treat all files alike. This one has fast tests, slow tests and slow variants.
    sample = "tests/testing/storage/test_mutants.py"
    fast, slow = collect(SELECTIONS["fast"], sample), collect(SELECTIONS["slow"], sample)
    everything = collect(SELECTIONS["all"], "tests")
    assert sorted(fast + slow) == sorted(test for test in everything if test.startswith(sample))
    files = {name(path) for path in tracked("tests/**/test_*.py", "tests/test_*.py")}
    assert {test.partition("::")[0] for test in everything} == files


def test_every_mentioned_documentation_page_exists() -> None:
    missing = {
        (name(path), page)
        for path in tracked("*.py", "*.md", "*.toml")
        for page in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())
        if not (ROOT / page).exists()
    }
    assert missing == set()


def test_no_file_uses_a_nonstandard_term() -> None:
    found = {
        (name(path), word)
        for path in tracked("*.py", "*.md", "*.toml", "*.txt", "Makefile")
        if path != Path(__file__).resolve()
        for word in WORD.findall(path.read_text())
        if NONSTANDARD_TERMS.fullmatch(word)
    }
    assert found == set()


def test_no_package_exceeds_the_entry_limit() -> None:
    entries = {(part.parent, part) for path in library() for part in (path, *path.parents)}
    sizes = Counter(folder for folder, _ in entries if ROOT / "mosaik" in folder.parents)
    assert {name(folder): size for folder, size in sizes.items() if size > MAX_ENTRIES} == {}


def test_library_has_no_import_cycle() -> None:
    """Type-only imports and imports inside functions count too."""
    graph = grimp.build_graph("mosaik", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    TopologicalSorter(imports).prepare()  # raises CycleError with the cycle
