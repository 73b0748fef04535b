"""The real 0.15 turns every store that this release refuses into one that it opens, as the guide says."""

import random
import shlex
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik.errors import StorageMismatch
from mosaik.testing.storage.harness import strace
from mosaik.testing.storage.harness.crash_states import (
    crash_states,
    harshest_states,
    sample_states,
    write_tree,
)
from mosaik.testing.storage.harness.replay import SyscallReplay
from tests.docs.pages import procedure
from tests.golden.previous_release import old_group
from tests.golden.previous_release.filled import CLASSES, check, opened
from tests.platforms import needs_posix
from tests.storage.durability.strace import needs_strace
from tests.storage.stores import require

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_posix("env")]

_IMPORTS = """
import socket, sys
from pathlib import Path
from mosaik.admin.downgrade import downgrade_store
from mosaik.storage.adapter import conversion
from mosaik.storage.framework.conversion import convert_store
from tests.golden.previous_release.filled import fill, opened
kind, scheme, *paths = sys.argv[1:]
"""
#: What a node of 0.15 does with each store when it starts.
_START = """
for path in paths:
    with opened(kind, scheme, Path(path)) as store:
        convert_store(store.shared)
"""
#: It fills a store, acknowledges that as a worker of the kit does, and converts the store for 0.14.
_DOWNGRADE = """
conversion._CHUNK_BYTES = 20_000
with opened(kind, scheme, Path(paths[0])) as store:
    fill(store)
ends = socket.socketpair(type=socket.SOCK_SEQPACKET)
ends[0].send(b"ack 1", socket.MSG_EOR)
downgrade_store(f"{scheme}://{paths[0]}")
"""
#: It makes the process end as soon as a conversion is committed, before a checkpoint or a compaction.
_EXIT_AFTER_SWITCH = """
import os
for tables in conversion.OldTables.__subclasses__():
    tables.switch = lambda *arguments, switch=tables.switch: (switch(*arguments), os._exit(9))
"""
#: The number of random crash states, besides the harshest ones.
_SAMPLES = 60
_KEEPS_OLD = "keeps the format of mosaik 0.14"
_SQLITE_PAGE = 8192

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def old(installed: Callable[[str], Path]) -> Path:
    return installed("0.15")


@pytest.fixture
def run(tmp_path: Path) -> Run:
    def run_python(release: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*wrapper_of(release), sys.executable, *arguments]
        return subprocess.run(command, cwd=tmp_path, text=True, capture_output=True, check=False)

    return run_python


def verdict_on(kind: str, scheme: str, path: Path) -> str:
    """Check the contents of a store if this release opens it, and return how that went."""
    try:
        with opened(kind, scheme, path) as store:
            check(store)
    except StorageMismatch as error:
        if "once under mosaik 0.15" not in str(error):
            raise
        return "copy" if "unfinished copy" in str(error) else "old"
    return "opened"


@needs_strace
@pytest.mark.parametrize(
    ("scheme", "kind"), [*((each, "class") for each in CLASSES), ("sqlite", "wrapper")]
)
def test_store_cut_off_at_any_step_of_a_conversion_is_complete_or_refused_until_0_15_starts(
    old: Path, scheme: str, kind: str, run: Run, tmp_path: Path
) -> None:
    require(scheme)
    (root := tmp_path / "traced").mkdir()
    report = tmp_path / "trace"
    command = ["strace", "-f", "--seccomp-bpf", "-y", "-xx", "-s", str(1 << 22), "-o", str(report)]
    command += ["-e", f"trace={','.join(strace._TRACED)}", "-e", "raw=read,readv"]
    program = [sys.executable, "-c", _IMPORTS + _DOWNGRADE + _START, kind, scheme, f"{root}/log"]
    subprocess.run([*wrapper_of(old), *command, *program], check=True, capture_output=True)
    with report.open() as lines:
        disk = SyscallReplay(root).add_process([*strace._parse_calls(lines)]).disk
    disk.add_crash_point("the end of the run")
    points = [each for each in disk.points if each.acknowledged >= 1]
    rng = random.Random(0)
    states = [*harshest_states(points), *sample_states(crash_states(points, rng), _SAMPLES, rng)]
    paths = [tmp_path / str(number) / "log" for number in range(len(states))]
    for state, path in zip(states, paths, strict=True):
        path.parent.mkdir()
        write_tree(state.tree, path.parent)

    verdicts = {path: verdict_on(kind, scheme, path) for path in paths}
    assert {*verdicts.values()} == {"copy", "old", "opened"}
    refused = [path for path, verdict in verdicts.items() if verdict != "opened"]
    run(old, "-c", _IMPORTS + _START, kind, scheme, *map(str, refused)).check_returncode()
    assert {verdict_on(kind, scheme, path) for path in refused} == {"opened"}
    for path in paths:
        shutil.rmtree(path.parent)


@pytest.mark.parametrize("scheme", CLASSES)
def test_store_opens_if_0_15_was_killed_before_it_reclaimed_the_old_space(
    old: Path, scheme: str, run: Run, tmp_path: Path
) -> None:
    require(scheme)
    path, program = tmp_path / "log", _IMPORTS + _DOWNGRADE + _EXIT_AFTER_SWITCH + _START
    assert run(old, "-c", program, "class", scheme, str(path)).returncode == 9
    assert verdict_on("class", scheme, path) == "opened"
    assert any(tmp_path.rglob("*.converting"))
    run(old, "-c", _IMPORTS + _START, "class", scheme, str(path)).check_returncode()
    assert not any(tmp_path.rglob("*.converting"))


def add_unreadable_row(file: Path) -> None:
    """Add a row that no log needs, and that the conversion cannot read."""
    with closing(sqlite3.connect(file)) as connection, connection:
        connection.execute("INSERT INTO mosaik_rows VALUES (?, 1, 'text')", [b"z" * 32])


def zero_pages_of_an_entry(file: Path) -> None:
    content = bytearray(file.read_bytes())
    for start in range(0, len(content), _SQLITE_PAGE):
        if old_group.FIRST[: _SQLITE_PAGE - 64] in content[start : start + _SQLITE_PAGE]:
            content[start : start + _SQLITE_PAGE] = bytes(_SQLITE_PAGE)
    file.write_bytes(content)


@pytest.mark.parametrize(
    ("damage", "can_copy"), [(add_unreadable_row, True), (zero_pages_of_an_entry, False)]
)
def test_store_that_0_15_cannot_convert_is_recognized_and_replaced_as_the_guide_says(
    old: Path, damage: Callable[[Path], None], can_copy: bool, run: Run, tmp_path: Path
) -> None:
    def start(release: Path, url: str = "sqlite") -> subprocess.CompletedProcess[str]:
        return run(release, old_group.__file__, "sqlite", "sqlite", url)

    def command(line: str) -> subprocess.CompletedProcess[str]:
        return run(old, "-m", *shlex.split(line.replace("DIR", str(tmp_path / "2"))))

    assert start(old).stdout == "1 1 1\n"
    assert start(old).stdout == "2 2 2\n"
    command("mosaik storage downgrade sqlite --data-dir DIR").check_returncode()
    damage(tmp_path / "2" / "sqlite.db")
    assert _KEEPS_OLD in (ROOT / "docs" / "how-to" / "upgrade-mosaik.md").read_text()
    assert _KEEPS_OLD in start(old).stderr
    assert "Start the node once under mosaik 0.15" in start(ROOT).stderr

    [copy], [delete], [*replace] = procedure("Stores in the format of 0.14")
    assert (command(copy).returncode == 0) == can_copy
    url = shlex.split(copy)[4].replace("DIR", str(tmp_path / "2")) if can_copy else "sqlite"
    for line in () if can_copy else replace:
        command(f"{line} --yes").check_returncode()
    assert (tmp_path / "2" / "converted.db").exists() == can_copy
    repaired = start(old, url)
    assert _KEEPS_OLD not in repaired.stderr
    if can_copy:
        command(f"{delete} --yes").check_returncode()
    [count] = {*map(int, repaired.stdout.split())}
    assert count >= 3
    assert start(ROOT, url).stdout.split() == [str(count + 1)] * 3
