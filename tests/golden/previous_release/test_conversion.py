"""Stores pass between the previous release and this one, also after a kill or a power cut at any step."""

import os
import random
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from bench.commits import install
from bench.report import ROOT
from mosaik.admin.downgrade import downgrade_store
from mosaik.primitives.encryption import EncryptionKey, using_keys
from mosaik.storage.framework.conversion import convert_store
from mosaik.testing.storage.harness import strace
from mosaik.testing.storage.harness.crash_states import (
    crash_states,
    harshest_states,
    sample_states,
    write_tree,
)
from mosaik.testing.storage.harness.replay import SyscallReplay
from tests.golden.previous_release.releases import PREVIOUS, require_previous
from tests.storage.adapter import filled
from tests.storage.adapter.filled import CLASSES, LAST, check, opened
from tests.storage.durability.strace import needs_strace
from tests.storage.stores import require

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("scheme", CLASSES)]

#: It fills a store, converts it back and converts it again.
#: It acknowledges the filling as a worker of the kit does.
_ROUND_TRIP = """
import socket, sys
from pathlib import Path
from mosaik.admin.downgrade import downgrade_store
from mosaik.storage.adapter import conversion
from mosaik.storage.framework.conversion import convert_store
from tests.storage.adapter.filled import fill, opened

kind, scheme, path = sys.argv[1:]
conversion._CHUNK_BYTES = 20_000
with opened(kind, scheme, Path(path)) as store:
    fill(store)
ends = socket.socketpair(type=socket.SOCK_SEQPACKET)
ends[0].send(b"ack 1", socket.MSG_EOR)
downgrade_store(f"{scheme}://{path}")
with opened(kind, scheme, Path(path)) as store:
    convert_store(store.shared)
"""
#: The number of random crash states, besides the harshest ones.
_SAMPLES = 40


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require_previous()
    return install(tmp_path_factory.mktemp("previous"), PREVIOUS)


def run_previous(release: Path, *arguments: str, paths: Sequence[Path]) -> list[str]:
    command = [sys.executable, "-P", filled.__file__, *arguments, *map(str, paths)]
    environment = {**os.environ, "PYTHONPATH": str(release)}
    return subprocess.check_output(command, env=environment, text=True, timeout=600).splitlines()


@pytest.mark.parametrize(("kind", "key_count"), [("class", 0), ("class", 1), ("wrapper", 1)])
def test_store_of_the_previous_release_is_converted_refused_and_converted_back(
    release: Path, scheme: str, kind: str, key_count: int, tmp_path: Path
) -> None:
    def previous(action: str) -> list[str]:
        return run_previous(release, action, kind, scheme, str(key_file) * key_count, paths=[path])

    require(scheme)
    path, key, key_file = tmp_path / "log", EncryptionKey.generate(), tmp_path / "key"
    key.write_file(key_file)
    previous("fill")
    with using_keys((key,) * key_count):
        with opened(kind, scheme, path) as store:
            check(store)
        assert previous("check") == ["intact"]
        with opened(kind, scheme, path) as store:
            convert_store(store.shared)
        [refusal] = previous("check")
        assert refusal.startswith("refused")
        with opened(kind, scheme, path) as store:
            check(store)
        downgrade_store(f"{scheme}://{path}")
        assert previous("append") == ["intact"]
        with opened(kind, scheme, path) as store:
            convert_store(store.shared)
            check(store, LAST + 1)


@needs_strace
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["class", "wrapper"])
def test_power_cut_or_kill_at_any_step_of_either_direction_loses_nothing(
    release: Path, scheme: str, kind: str, tmp_path: Path
) -> None:
    require(scheme)
    (root := tmp_path / "traced").mkdir()
    report = tmp_path / "trace"
    command = ["strace", "-f", "--seccomp-bpf", "-y", "-xx", "-s", str(1 << 22), "-o", str(report)]
    command += ["-e", f"trace={','.join(strace._TRACED)}", "-e", "raw=read,readv"]
    program = [sys.executable, "-c", _ROUND_TRIP, kind, scheme, str(root / "log")]
    subprocess.run([*command, *program], cwd=ROOT, check=True, capture_output=True, timeout=600)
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
        shutil.copytree(path.parent, path.parent.with_suffix(".untouched"))

    verdicts = run_previous(release, "check", kind, scheme, "", paths=paths)
    for state, path, verdict in zip(states, paths, verdicts, strict=True):
        # The previous release's attempt, refused or not, must not have changed anything either.
        for directory in path.parent, path.parent.with_suffix(".untouched"):
            with opened(kind, scheme, directory / "log") as store:
                assert store.shared.converter is not None
                is_old = bool(vars(store.shared.converter)["_opened"][0].old)
                check(store)
                convert_store(store.shared)
                check(store)
            assert (verdict == "intact") == is_old, f"{state}: {verdict}"
            shutil.rmtree(directory)
    assert {"intact", "refused"} == {each.partition(":")[0] for each in verdicts}
