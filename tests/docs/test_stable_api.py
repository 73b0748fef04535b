"""The README, the first five guides and the three uses of storage need nothing that is provisional."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.blocks import name
from tests.docs.pages import DOCS, README, files, python_blocks
from tests.docs.shown_commands import SHOWN
from tests.golden.interface import list_commands, list_settings
from tests.golden.stability import (
    is_provisional_member,
    stable_commands,
    stable_names,
    stable_settings,
)

GUIDES = (
    "join-a-group",
    "write-a-state-machine",
    "build-a-web-service",
    "deploy",
    "upgrade-an-application",
    "choose-storage",
    "write-a-store",
    "test-crash-recovery",
)
FIRST_PAGES = [README, DOCS / "tutorial.md", *(DOCS / "how-to" / f"{each}.md" for each in GUIDES)]


def imported_names(page: Path) -> Iterator[str]:
    code = "\n".join([*python_blocks(page), *files(page).values()])
    for module, names in re.findall(r"from (mosaik\S*) import (\([^)]*|.*)", code):
        yield from (f"{module}.{each}" for each in re.findall(r"\w+", names))


def configured_keys(page: Path) -> Iterator[str]:
    blocks = re.findall(r"^```toml\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    texts = [text for path, text in files(page).items() if path.endswith(".toml")]
    for text in (*texts, *(block for block in blocks if not block.startswith("--8<--"))):
        for section, keys in tomllib.loads(text).items():
            if section not in {"project", "tool"}:  # those of pyproject.toml
                yield from (f"{section}.{key}" for key in keys)


@pytest.mark.parametrize("page", FIRST_PAGES, ids=name)
def test_first_page_uses_only_what_is_stable(page: Path) -> None:
    assert set(imported_names(page)) <= stable_names()
    assert set(configured_keys(page)) <= stable_settings()
    for block in re.findall(r"^```console\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL):
        for line in SHOWN.findall(block):
            assert any(f"{line} ".startswith(f"{each} ") for each in stable_commands()), line


def test_every_stable_command_and_setting_exists() -> None:
    assert sum(line.endswith("# stable") for line in list_commands()) == len(stable_commands())
    assert sum(line.endswith("# stable") for line in list_settings()) == len(stable_settings())


def test_name_is_stable_by_each_of_its_paths_but_not_as_another_class() -> None:
    assert {"mosaik.Group", "mosaik.groups.Group", "mosaik.Rejected"} <= stable_names()
    assert stable_names().isdisjoint({"mosaik.blocking.Group", "mosaik.Operator"})


def test_member_is_provisional_if_it_is_listed_or_returns_a_provisional_class() -> None:
    assert is_provisional_member("inspect", "GroupReport")
    assert is_provisional_member("replace_key", "None")
    assert not is_provisional_member("execute", "Pending[Applied[R]]")
