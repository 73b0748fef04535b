"""``mosaik log copy``: between any two backends, and safe to interrupt."""

import os
import signal
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from mosaik.admin.copy import copy_log
from mosaik.cli import main
from mosaik.storage import Store, open_storage
from mosaik.storage.backup.format import LogHeader
from tests.admin.logs import IDENTITY, bootstrapped
from tests.cli.log.copies import SERVERS, Capsys, content
from tests.cli.stores import corrupt_entries, lose_last_segment, lose_log, make_store, run_json
from tests.storage.backends import example_plugin
from tests.storage.stores import url_of
from tests.storage.support import OTHER, PEER, entries, identity

if TYPE_CHECKING:
    from tests.storage.backends.sql.servers import ServerUnderTest

BACKENDS = ["sqlite", "lmdb", "rocksdb", "file", *SERVERS]
Where = Callable[[str, Path], str]


@pytest.fixture(scope="module")
def file_plugin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    site = tmp_path_factory.mktemp("site")
    example_plugin.install(site)
    with pytest.MonkeyPatch.context() as patch:
        # pytest does not annotate this method's parameter.
        patch.syspath_prepend(str(site))  # pyright: ignore[reportUnknownMemberType]
        yield
    for name in [name for name in sys.modules if name.startswith("mosaik_storage_file")]:
        del sys.modules[name]


@pytest.fixture(scope="module")
def where() -> Iterator[Where]:
    """Return a function that maps a backend and a directory to a store URL, on a server if need be."""
    subjects: dict[str, ServerUnderTest] = {}

    def url(backend: str, directory: Path) -> str:
        if backend not in SERVERS:
            return url_of(backend, directory)
        if backend not in subjects:
            variable = f"MOSAIK_TEST_{backend.upper()}_URL"
            if not (named := os.environ.get(variable)):
                pytest.skip(f"{variable} is not set")
            from tests.storage.backends.sql.servers import KINDS, ServerUnderTest

            subjects[backend] = ServerUnderTest(KINDS[backend], named)
        return subjects[backend].url(directory)

    yield url
    for each in subjects.values():
        each.close()


@pytest.mark.slow
@pytest.mark.parametrize(("one", "other"), list(pairwise([*BACKENDS, BACKENDS[0]])))
@pytest.mark.usefixtures("file_plugin")
def test_round_trip_between_backends_preserves_log(
    one: str, other: str, where: Where, tmp_path: Path, capsys: Capsys
) -> None:
    first, second, third = (
        where(backend, tmp_path / name)
        for backend, name in ((one, "first"), (other, "second"), (one, "third"))
    )
    with closing(open_storage(first, peer=PEER)) as store:
        bootstrapped(store).prune_prefix(2)
    before = content(first)
    # The data directory holds the watermark of a store on a server.
    copy = ("log", "copy", "--data-dir", str(tmp_path / "node"))
    result = run_json(capsys, *copy, first, second)
    assert result["entries"] == {IDENTITY.group.hex(): 998}
    assert content(second) == before
    run_json(capsys, *copy, second, third)
    assert content(third) == before


def test_copy_includes_every_log(tmp_path: Path, capsys: Capsys) -> None:
    make_store("sqlite", tmp_path)
    with closing(open_storage("sqlite", peer=PEER, data_dir=tmp_path)) as store:
        store.log(identity("other")).append(entries(5))
    assert main(["log", "copy", "sqlite", "lmdb", "--data-dir", str(tmp_path)]) == 0
    assert "copied and verified 1,005 entries in 2 logs" in capsys.readouterr().out


# -- refused ----------------------------------------------------------------------------------------


def refused(capsys: Capsys, source: str, target: str) -> str:
    assert main(["log", "copy", source, target]) == 1
    lines = capsys.readouterr().err.splitlines()
    assert lines[-1].startswith("mosaik: ")
    return "\n".join(lines)


def test_copy_refuses_nonempty_target_and_source_itself(tmp_path: Path, capsys: Capsys) -> None:
    source, target = make_store("sqlite", tmp_path / "a"), make_store("lmdb", tmp_path / "b")
    before = content(target)
    assert "already has logs" in refused(capsys, source, target)
    assert content(target) == before
    assert "is the source itself" in refused(capsys, source, source)


def test_copy_refuses_target_of_another_node(tmp_path: Path, capsys: Capsys) -> None:
    source, target = make_store("sqlite", tmp_path / "a"), url_of("sqlite", tmp_path / "b")
    open_storage(target, peer=OTHER).close()
    assert "belongs to node" in refused(capsys, source, target)


def test_copy_refuses_volatile_target(tmp_path: Path, capsys: Capsys) -> None:
    assert "choose a durable store" in refused(capsys, make_store("sqlite", tmp_path), "memory")


def test_copy_reports_target_that_cannot_be_created(tmp_path: Path, capsys: Capsys) -> None:
    (tmp_path / "file").touch()
    message = refused(capsys, make_store("sqlite", tmp_path), f"lmdb://{tmp_path}/file/store")
    assert "cannot be created" in message
    assert "is incomplete" not in message


def test_copy_refuses_source_with_missing_tail(tmp_path: Path, capsys: Capsys) -> None:
    source = make_store("sqlite", tmp_path)
    lose_last_segment(tmp_path)
    message = refused(capsys, source, url_of("lmdb", tmp_path))
    assert "1000 entries were acknowledged" in message
    assert not (tmp_path / "lmdb").exists()


def test_copy_refuses_source_with_missing_log(tmp_path: Path, capsys: Capsys) -> None:
    source = make_store("sqlite", tmp_path)
    with closing(open_storage(source, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))
    lose_log(tmp_path, identity("other").group)
    assert "the log is gone" in refused(capsys, source, url_of("lmdb", tmp_path))
    assert not (tmp_path / "lmdb").exists()


def test_copy_refuses_empty_source(tmp_path: Path, capsys: Capsys) -> None:
    source = url_of("sqlite", tmp_path)
    open_storage(source, peer=PEER).close()
    assert "nothing to copy" in refused(capsys, source, url_of("lmdb", tmp_path))


# -- interrupted -----------------------------------------------------------------------------------


def is_quarantined(url: str, capsys: Capsys) -> bool:
    (log,) = run_json(capsys, "log", "inspect", url, status=1)["logs"]
    quarantined: bool = log["quarantined"]
    return quarantined


def test_corrupt_source_entry_leaves_copy_quarantined(tmp_path: Path, capsys: Capsys) -> None:
    source, target = make_store("sqlite", tmp_path), url_of("lmdb", tmp_path)
    corrupt_entries(tmp_path, 500)
    message = refused(capsys, source, target)
    assert "entry 500 is corrupt" in message
    assert "is incomplete" in message
    assert is_quarantined(target, capsys)


def test_full_disk_leaves_copy_quarantined(tmp_path: Path, capsys: Capsys) -> None:
    source, target = make_store("sqlite", tmp_path, 6000), url_of("lmdb", tmp_path)
    assert "is incomplete" in refused(
        capsys, source, f"{target}map_size=1280KiB&max_map_size=1280KiB"
    )
    assert is_quarantined(target, capsys)


@pytest.mark.slow
def test_interrupted_copy_can_be_repeated(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = make_store("sqlite", tmp_path, 6000), url_of("lmdb", tmp_path)

    @contextmanager
    def interrupting(*_: object) -> Generator[Callable[[int], None]]:
        yield lambda _: signal.raise_signal(signal.SIGINT)

    with monkeypatch.context() as patch:
        patch.setattr("mosaik.cli.log.transfer.progress_bar", interrupting)
        assert main(["log", "copy", source, target]) == 130
    assert "Repeat the command" in capsys.readouterr().err
    (log,) = run_json(capsys, "log", "inspect", target, status=1)["logs"]
    assert log["quarantined"]
    assert 0 < log["entries"] < 6000
    assert main(["log", "copy", source, target]) == 0
    assert content(source) == content(target)


@pytest.mark.parametrize("phase", ["copying", "comparing"])
def test_interrupt_in_any_phase_leaves_every_log_quarantined(
    phase: str, tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = make_store("sqlite", tmp_path), url_of("lmdb", tmp_path)
    with closing(open_storage(source, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))

    @contextmanager
    def interrupting(what: str, _: int) -> Generator[Callable[[int], None]]:
        # The first call comes after the first log is complete.
        yield lambda _: signal.raise_signal(signal.SIGINT) if what == phase else None

    monkeypatch.setattr("mosaik.cli.log.transfer.progress_bar", interrupting)
    assert main(["log", "copy", source, target]) == 130
    assert "is incomplete: do not start a node on it" in capsys.readouterr().err
    logs = run_json(capsys, "log", "inspect", target, status=1)["logs"]
    assert [log["quarantined"] for log in logs] == [True, True]


def test_comparison_detects_differing_copy(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = make_store("sqlite", tmp_path), url_of("lmdb", tmp_path)

    def shortened(old: Store, new: Store, *rest: Any) -> LogHeader:
        head = copy_log(old, new, *rest)
        new.log(IDENTITY).truncate(1000)
        return head

    monkeypatch.setattr("mosaik.admin.copy.copy_log", shortened)
    message = refused(capsys, source, target)
    assert "differs from its source" in message
    assert "is incomplete" in message
