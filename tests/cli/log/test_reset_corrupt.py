"""`mosaik log reset` on a database with a corrupt page names a remedy, and that remedy works."""

import asyncio
import os
import re
import shlex
from pathlib import Path
from typing import Any, Final

import pytest

from examples.journal import Journal
from mosaik import GroupKey
from mosaik._system.paths import to_url_path
from mosaik.cli import main
from mosaik.machines import Map
from mosaik.storage.data_dir.manifest import Manifest
from tests.storage.durability.restarts import KEY, OTHER_KEY, SOLE, add
from tests.storage.stores import require
from tests.support.members import Members

THIRD_KEY: Final = GroupKey.from_secret("the key of a group that is in another store")
MARK: Final = os.urandom(32)


def fill(node: Path, storage: Any) -> str:
    """Run a group that stores `MARK` in the middle of its log, and return its short id."""

    async def run() -> str:
        async with asyncio.timeout(120), Members(node, SOLE) as members:
            member = await members.add(directory=node, storage=storage, key=KEY)
            group = await member.start(machine=Map(int, bytes))
            for item in range(60):
                await group.execute(Map.Insert(item, MARK * (item == 30) + os.urandom(500)))
            return bytes(group.id).hex()[:10]

    return asyncio.run(run())


def zero_marked_pages(node: Path, size: int) -> None:
    files = [each for each in node.rglob("*") if each.is_file() and MARK in each.read_bytes()]
    assert files
    for file in files:
        content = bytearray(file.read_bytes())
        while (found := content.find(MARK)) >= 0:
            page = slice(found // size * size, (found // size + 1) * size)
            content[page] = bytes(len(content[page]))
        file.write_bytes(content)


@pytest.mark.slow
@pytest.mark.parametrize("is_one_group", [True, False], ids=["one-group", "all-groups"])
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_reset_of_a_zeroed_page_names_the_other_groups_and_a_remedy_that_works(
    backend: str, is_one_group: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require(backend)
    node, elsewhere = tmp_path / "data dir", str(tmp_path / "elsewhere.db")
    corrupt = fill(node, backend)
    add(node, backend, key=OTHER_KEY)
    [neighbour] = {each.group[:10] for each in Manifest(node).entries()} - {corrupt}
    add(node, Journal(elsewhere), key=THIRD_KEY)
    [unaffected] = [each for each in Manifest(node).entries() if "elsewhere" in each.url]
    zero_marked_pages(node, 8192 if backend == "sqlite" else 4096)

    selection = ["--group", corrupt] if is_one_group else []
    assert main(["log", "reset", backend, "--data-dir", str(node), *selection, "--yes"]) == 1
    message = capsys.readouterr().err.rpartition("mosaik: ")[2]
    assert "a write or sync failed" not in message
    assert neighbour in message
    assert unaffected.group[:10] not in message
    if is_one_group:
        assert add(node, backend, key=OTHER_KEY) == 2, "the refusal has cost the neighbour nothing"

    commands = [shlex.split(each) for each in re.findall("`mosaik ([^`]+)`", message)]
    assert [each[:2] for each in commands] == [["storage", "delete"], ["log", "reset"]]
    for command in commands:
        assert main([*command, "--yes"]) == 0
    assert unaffected in Manifest(node).entries()
    assert fill(node, backend) == corrupt
    assert add(node, backend, key=OTHER_KEY) == 1
    assert add(node, Journal(elsewhere), key=THIRD_KEY) == 2


def test_reset_that_a_plugin_fails_to_write_names_the_remedy_for_a_corrupt_database(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """mosaik cannot tell what the exception of a plugin's driver means."""
    node = tmp_path / "node"
    url = f"python://{to_url_path(node)}/journal.db?class=examples.journal:Journal"
    corrupt = fill(node, url)
    zero_marked_pages(node, 4096)
    assert main(["log", "reset", url, "--data-dir", str(node), "--group", corrupt, "--yes"]) == 1
    message = capsys.readouterr().err.rpartition("mosaik: ")[2]
    assert "If that happens again" in message
    assert "move its files aside" in message
    (node / "journal.db").rename(tmp_path / "aside.db")
    [command] = re.findall("`mosaik ([^`]+)`", message)
    assert main([*shlex.split(command), "--yes"]) == 0
    assert fill(node, url) == corrupt
