"""An application's `Storage` under the adapter: mistakes, faults, sharing, URLs and the conformance kit."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from examples.journal import Journal
from mosaik._system.paths import to_url_path
from mosaik._system.prctl import IS_LINUX
from mosaik.cli.storage.backends import list_
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageError,
    StorageFull,
    StorageLocked,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.machines import Counter
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import (
    Batch,
    Capability,
    SqliteLogStore,
    Storage,
    Store,
    list_backends,
    open_existing,
    open_storage,
)
from mosaik.storage.adapter import single_entries
from mosaik.storage.adapter.state_record import WINDOW
from mosaik.storage.guarantees import WITH_PLAIN_SYNC
from mosaik.storage.protocol import METHODS
from mosaik.testing.storage import BackendUnderTest, Rule, RuleOutcome, rules, run_rule
from tests.platforms import needs_posix
from tests.storage.adapter.stores import DictStore, KeepsItsLock, NeverSyncs
from tests.storage.backends.example_plugin import ROOT
from tests.storage.support import OTHER, PEER, entries, identity
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.testing.storage.framework_rules import ENGINE_RULES


def opened(store: Any, data_dir: Path | None = None) -> closing[Store]:
    return closing(open_storage(store, peer=PEER, data_dir=data_dir))


def fill(store: Any, count: int, data_dir: Path | None = None) -> None:
    with opened(store, data_dir) as handle:
        log = handle.log(identity())
        log.append(entries(count, log.last_id))


# -- mistakes in the class --------------------------------------------------------------------------


class Incomplete:
    def open(self) -> None: ...
    async def write(self, batch: Batch) -> None: ...
    def read(self, index: int) -> None: ...


def test_incomplete_store_is_refused_with_every_problem() -> None:
    with pytest.raises(ConfigError) as caught:
        opened(Incomplete())
    message = str(caught.value)
    assert "does not implement AsyncStorage: it lacks the methods state(), close()" in message
    assert "open must be an async def" in message
    assert "read cannot be called as read(first, last)" in message
    assert "durable = True" in message


def test_incomplete_subclass_of_storage_cannot_be_constructed() -> None:
    half = type("Half", (Storage,), {"open": Incomplete.open})
    with pytest.raises(TypeError, match=r"close.*read.*state.*write"):
        half()


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("durable", "yes", "durable = True"),
        ("capabilities", {"fast"}, "a set of kill-safe"),
        ("capabilities", {Capability.POWER_SAFE}, "must include kill-safe"),
        ("path", 7, "must name the store's file"),
    ],
)
def test_invalid_attribute_is_refused(name: str, value: object, message: str) -> None:
    store = DictStore()
    setattr(store, name, value)
    with pytest.raises(ConfigError, match=message):
        opened(store)
    assert store.calls == []


class NeverCommits(Journal):
    def write(self, batch: Batch) -> None:
        self.db.executemany("DELETE FROM entries WHERE id BETWEEN ? AND ?", batch.delete)
        self.db.executemany("REPLACE INTO entries VALUES (?, ?)", batch.entries)
        self.db.execute("REPLACE INTO state VALUES (0, ?)", (batch.state,))


class ExcludesLast(Journal):
    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return super().read(first, last - 1)


class ReadsByFloat(Journal):
    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        query = "SELECT id, data FROM entries WHERE id BETWEEN ? AND ?"
        return self.db.execute(query, (float(first), float(last)))


class WritesByFloat(Journal):
    def write(self, batch: Batch) -> None:
        rows: Any = [(float(index), data) for index, data in batch.entries]
        super().write(replace(batch, entries=rows))


class NeverDeletes(Journal):
    def write(self, batch: Batch) -> None:
        super().write(replace(batch, delete=()))


class DeletesLast(Journal):
    def write(self, batch: Batch) -> None:
        super().write(replace(batch, delete=()))
        super().write(replace(batch, entries=()))


class ForgetsState(Journal):
    def state(self) -> bytes | None:
        return None


class ReturnsRow(Journal):
    def state(self) -> Any:
        return self.db.execute("SELECT data FROM state").fetchone()


class ReadsDict(Journal):
    def read(self, first: int, last: int) -> Any:
        return dict(super().read(first, last))


class ReadsOnlyData(Journal):
    def read(self, first: int, last: int) -> Any:
        return [data for _, data in super().read(first, last)]


class ConnectsEarly(Journal):
    def __init__(self, path: str) -> None:
        super().__init__(path)
        super().open()

    def open(self) -> None: ...
    def close(self) -> None: ...


@pytest.mark.parametrize(
    ("cls", "message"),
    [
        (NeverCommits, "must commit"),
        (ExcludesLast, "both included"),
        (ReadsByFloat, r"gave the indexes \[\].* indexes 9223372036854775793 to .* floats"),
        (WritesByFloat, r"datatype mismatch.* indexes 9223372036854775793 to .* floats"),
        (NeverDeletes, "must first delete"),
        (DeletesLast, "must return the entries written"),
        (ForgetsState, "must return the state"),
        (ReturnsRow, "must return bytes or None, but gave a tuple"),
        (ReadsDict, r"must return \(index, bytes\) pairs.*type int"),
        (ReadsOnlyData, r"must return \(index, bytes\) pairs.*type bytes"),
        (ConnectsEarly, r"Connect in open\(\)"),
    ],
)
def test_wrong_store_is_refused_before_it_holds_a_log(
    cls: type[Journal], message: str, tmp_path: Path
) -> None:
    store = cls(str(tmp_path / "journal"))
    with pytest.raises(StorageUnavailable, match=message):
        opened(store)
    if cls is ConnectsEarly:
        store.db.close()
    names = [each.name for each in threading.enumerate() if "pytest_timeout" not in each.name]
    assert not [name for name in names if cls.__name__ in name]


@pytest.mark.parametrize("method", ["open", "state", "read", "write"])
def test_exception_in_a_store_names_class_method_and_line(method: str) -> None:
    def typo(self: Any, *_: object) -> None:
        self.missing()

    with pytest.raises(StorageUnavailable) as caught:
        opened(type("Typo", (DictStore,), {method: typo})())
    assert f"Typo.{method}() raised AttributeError" in str(caught.value)
    assert f"{__file__}:{typo.__code__.co_firstlineno + 1}" in str(caught.value)


# -- faults -----------------------------------------------------------------------------------------


class DriverError(BaseException):
    """Not an `Exception`, like the errors of the libmdbx binding."""


@pytest.mark.parametrize("method", ["open", "state", "read", "write"])
def test_base_exception_while_opening_is_storage_unavailable(method: str) -> None:
    def fail(*_: object) -> None:
        raise DriverError

    with pytest.raises(StorageUnavailable, match=rf"{method}\(\) raised DriverError"):
        opened(type("Failing", (DictStore,), {method: fail})())


@pytest.mark.parametrize("error", [OSError, DriverError])
def test_write_that_raises_poisons_and_closes_the_store(error: type[BaseException]) -> None:
    store = DictStore()
    with opened(store) as handle:
        log = handle.log(identity())
        store.failures.append(error("lost"))
        with pytest.raises(StoragePoisoned):
            log.append(entries(2))
        assert store.calls[-1] == "close"
        with opened(store) as again:
            assert again.log(identity()).last_id.index == 0


def test_write_that_raises_storage_full_can_be_retried() -> None:
    store = DictStore()
    with opened(store) as handle:
        log = handle.log(identity())
        store.failures.append(StorageFull("quota"))
        with pytest.raises(StorageFull):
            log.append(entries(2))
        log.append(entries(2))
        assert log.get_range(1, 2) == entries(2)


@pytest.mark.parametrize("lost", [True, False], ids=["missing", "changed"])
def test_corrupt_entry_is_reported_and_can_be_repaired(lost: bool, tmp_path: Path) -> None:
    store = DictStore()
    fill(store, 9, tmp_path)
    store.entries[4] = store.entries[4][:-1] + b"!"
    if lost:
        del store.entries[4]
    with opened(store, tmp_path) as handle:
        log = handle.log(identity())
        with pytest.raises(CorruptEntry) as caught:
            log.get_range(1, 9)
        assert caught.value.index == 4
        assert handle.shared.repairs.repair(identity(), entries(9)[3:6])
        assert log.get_range(1, 9) == entries(9)


def test_lost_last_entries_are_refused(tmp_path: Path) -> None:
    store = DictStore()
    fill(store, 9, tmp_path)
    del store.entries[8], store.entries[9]
    with opened(store, tmp_path) as handle, pytest.raises(CorruptEntry) as caught:
        handle.log(identity())
    assert caught.value.index == 8


def test_lost_last_entry_is_suspect_without_a_watermark() -> None:
    store = DictStore()
    fill(store, 9)
    del store.entries[9]
    with opened(store) as handle:
        suspect = handle.log(identity()).suspect
    assert suspect is not None
    assert (suspect.start, suspect.end) == (9, 9)


@pytest.mark.parametrize("record", [None, b"not what was written"])
def test_lost_or_corrupt_state_record_is_refused(record: bytes | None) -> None:
    store = DictStore()
    fill(store, 3)
    store.record = record
    with pytest.raises(CorruptEntry, match="state"):
        opened(store)
    assert (store.record, store.calls[-1]) == (record, "close")


def test_rolled_back_store_without_a_path_is_refused(tmp_path: Path) -> None:
    store = DictStore()
    fill(store, 3, tmp_path)
    backup = dict(store.entries), store.record
    fill(store, 3, tmp_path)
    store.entries, store.record = backup
    with pytest.raises(CorruptEntry, match="restored from a backup"):
        opened(store, tmp_path)


def test_deleted_file_is_refused_by_its_watermark(tmp_path: Path) -> None:
    store = Journal(str(tmp_path / "journal"))
    fill(store, 3)
    (tmp_path / "journal").unlink()
    with pytest.raises(CorruptEntry, match="the store is empty"):
        opened(store)


@pytest.mark.parametrize("base", [Journal, SqliteLogStore])
async def test_node_makes_every_call_on_one_thread_even_if_the_store_sets_any_thread(
    members: Members, base: Any, tmp_path: Path
) -> None:
    calls: set[tuple[str, threading.Thread]] = set()

    def recording(name: str) -> Any:
        def method(self: object, *arguments: object) -> object:
            calls.add((name, threading.current_thread()))
            return 0 if name == "size" else getattr(base, name)(self, *arguments)

        return method

    methods = {name: recording(name) for name in (*METHODS, "size")}
    store = type("Threaded", (base,), {"any_thread": True, **methods})(str(tmp_path / "log"))
    member = await members.start(storage=store)
    await member.group.execute(Counter.Increment(1))
    opened: Any = replica_of(member.group).opened
    opened.store.size()
    await member.stop()
    assert {name for name, _ in calls} == {*methods}
    assert len({thread for _, thread in calls}) == 1


def test_other_node_is_refused_and_writes_nothing() -> None:
    store = DictStore()
    fill(store, 3)
    before = store.record
    with pytest.raises(StorageMismatch, match="belongs to node"):
        open_storage(store, peer=OTHER)
    assert (store.record, store.calls[-1]) == (before, "close")


def test_check_notices_a_second_writer_of_a_store_without_a_path() -> None:
    store, other = DictStore(), DictStore()
    fill(store, 3)
    other.record, other.entries = store.record, store.entries
    with opened(store) as handle:
        handle.shared.check()
        fill(other, 1)
        store.record = other.record
        with pytest.raises(StorageLocked, match="another process"):
            handle.shared.check()


def test_commit_does_not_overwrite_a_second_writer_of_a_store_without_a_path() -> None:
    store, other = DictStore(), DictStore()
    fill(store, 3)
    other.record, other.entries = store.record, store.entries
    with opened(store) as handle:
        log = handle.log(identity())
        fill(other, 1)
        store.record, written = other.record, dict(other.entries)
        with pytest.raises(StorageError, match="another process"):
            log.append(entries(2, log.last_id))
    assert (store.record, store.entries) == (other.record, written)


@pytest.mark.parametrize("late", [False, True], ids=["before", "during"])
def test_new_store_without_a_path_is_refused_if_another_node_claims_it(late: bool) -> None:
    rival = DictStore()
    fill(rival, 1)

    class Contested(DictStore):
        """The rival's batch arrives right after this node's first read, or after its first write."""

        def state(self) -> bytes | None:
            found = super().state()
            if not late:
                self.record = rival.record
            return found

        def write(self, batch: Batch) -> None:
            assert late, "the rival's store was overwritten"
            super().write(batch)
            self.record = rival.record

    with pytest.raises(StorageLocked, match="a store of its own"):
        opened(Contested())


# -- sharing and indexes ----------------------------------------------------------------------------


def test_instance_is_shared_by_one_node_and_closed_by_its_last_user() -> None:
    store = DictStore()
    fill(store, 1)
    store.calls.clear()
    with opened(store):
        with opened(store), pytest.raises(StorageLocked, match="in this process"):
            open_storage(store, peer=OTHER)
        assert store.calls == ["open"]
    assert store.calls == ["open", "close"]


def test_second_instance_with_the_same_path_is_locked_out(tmp_path: Path) -> None:
    with opened(Journal(str(tmp_path / "j"))), pytest.raises(StorageLocked):
        opened(Journal(str(tmp_path / "j")))


def test_store_holds_exactly_the_live_entries_under_their_log_indexes() -> None:
    store = DictStore()
    with opened(store) as handle:
        log = handle.log(identity())
        log.append(entries(20))
        log.write(WriteBatch(truncate_from=16, prune_to=5))
        assert store.entries == {each.index: each.sealed for each in entries(20)[5:15]}
        log.reset_to(LogId(1, 1 << 60, 0))
        log.append(entries(1, log.last_id, time_ms=0))
        assert [0 <= index < WINDOW for index in store.entries] == [True]
        log.delete()
    assert store.entries == {}


def test_read_with_a_limit_fetches_little_more_than_the_limit() -> None:
    fetched: list[int] = []

    class Watched(DictStore):
        def read(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
            fetched.append(last - first + 1)
            return super().read(first, last)

    with opened(Watched()) as store:
        log = store.log(identity())
        log.append(entries(100, size=100_000))
        fetched.clear()
        assert len(log.get_range(1, 100, limit=250_000)) == 3
    assert sum(fetched) <= 5


def test_batch_size_does_not_depend_on_idle_groups() -> None:
    class Measured(DictStore):
        size = 0

        def write(self, batch: Batch) -> None:
            self.size = len(batch.state) + sum(len(data) for _, data in batch.entries)
            super().write(batch)

    store, sizes = Measured(), list[int]()
    with opened(store) as handle:
        for count in (2, 50):
            log = [handle.log(identity(str(each))) for each in range(count)][-1]
            log.append(entries(1))
            sizes.append(store.size)
    assert sizes[1] < 1.1 * sizes[0]


def test_records_of_many_logs_survive_deletion_and_reopening() -> None:
    store = DictStore()
    with opened(store) as handle:
        for count, name in enumerate("abcd", 1):
            handle.log(identity(name)).append(entries(count))
        for name in "acd":
            handle.log(identity(name)).delete()
        for name in "ef":
            handle.log(identity(name)).append(entries(5))
    with opened(store) as handle:
        found = {each.group: handle.log(each).last_id.index for each in handle.logs()}
    assert found == {identity(name).group: n for name, n in zip("bef", (2, 5, 5), strict=True)}


@pytest.mark.parametrize("lost", [True, False], ids=["missing", "stale"])
def test_missing_or_stale_record_of_a_log_is_refused(lost: bool) -> None:
    store = DictStore()
    with opened(store) as handle:
        _, log = handle.log(identity("a")), handle.log(identity("b"))
        [(index, record)] = store.entries.items()
        log.append(entries(1))
    store.entries[index] = record
    if lost:
        del store.entries[index]
    with pytest.raises(CorruptEntry, match="the record of a log is missing"):
        opened(store)


def test_log_beyond_the_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(single_entries, "MAX_GROUPS", 2)
    with opened(DictStore()) as store:
        first, _ = store.log(identity("a")), store.log(identity("b"))
        with pytest.raises(StorageMismatch, match="limit of 2 logs"):
            store.log(identity("c"))
        first.append(entries(1))


# -- entry points and URLs --------------------------------------------------------------------------


class Configured(Journal):
    made: list[tuple[object, ...]] = []  # the test reads it from the class

    def __init__(self, where: str, timeout: float = 1.0, *, token: str = "") -> None:
        self.made.append((where, timeout, token))
        super().__init__(where)
        self.durable = where.startswith("/")
        if not self.durable:
            self.path = Path(":memory:")
        self.capabilities = frozenset(Capability if self.durable else ())


@pytest.fixture
def entry_points(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    info = tmp_path / "site" / "journal-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: journal\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[mosaik.storage]\njournal = examples.journal:Journal\n"
        f"configured = {__name__}:Configured\nincomplete = {__name__}:Incomplete\n"
        f"plain = {DictStore.__module__}:DictStore\n"
    )
    monkeypatch.syspath_prepend(str(info.parent))  # pyright: ignore[reportUnknownMemberType]


@pytest.mark.usefixtures("entry_points")
def test_instance_and_urls_open_the_same_store(tmp_path: Path) -> None:
    store = Journal(str(tmp_path / "journal"))
    with opened(store) as handle:
        described = handle.describe().url
    assert described == f"python://{to_url_path(tmp_path)}/journal?class=examples.journal:Journal"
    for where in (store, described, f"journal://{tmp_path}/journal", "journal"):
        fill(where, 2, tmp_path)
    with closing(open_existing(described)) as handle:
        assert handle.log(identity()).get_range(1, 99) == entries(8)


@pytest.mark.usefixtures("entry_points")
def test_url_options_are_constructor_arguments(tmp_path: Path) -> None:
    with opened(f"configured://{tmp_path}/j?timeout=2.5"):
        assert Configured.made[-1] == (str(tmp_path / "j"), 2.5, "")
    with opened("configured://ann:secret@host/db?token=t") as store:
        assert Configured.made[-1] == ("configured://ann:secret@host/db", 1.0, "t")
        assert "secret" not in store.describe().url + store.key
    with pytest.raises(ConfigError, match="did you mean timeout"):
        opened(f"configured://{tmp_path}/j?timout=2")


def test_python_url_options_are_constructor_arguments(tmp_path: Path) -> None:
    url = f"python://{tmp_path}/j?class={__name__}:Configured&timeout=2.5"
    with opened(url), opened(url):
        assert Configured.made[-1] == (str(tmp_path / "j"), 2.5, "")
    with pytest.raises(ConfigError, match="did you mean timeout"):
        opened(url.replace("timeout=", "timout="))


@pytest.mark.slow
@pytest.mark.usefixtures("entry_points")
def test_list_shows_the_declaration_of_a_class_or_its_problem() -> None:
    backends = {each.scheme: each for each in list_backends()}
    assert set(backends["journal"].declares) == (set(Capability) if IS_LINUX else WITH_PLAIN_SYNC)
    assert "lacks the methods state(), close()" in backends["incomplete"].problem


@pytest.mark.usefixtures("entry_points")
def test_list_marks_capabilities_that_a_class_does_not_set_as_assumed() -> None:
    rows = {line.split()[0]: line for line in CliRunner().invoke(list_).output.splitlines()}
    assert "kill-safe; assumed: corruption-detecting" in rows["plain"]
    assert "assumed" not in rows["journal"] + rows["sqlite"]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("no_such_module:Store", "PYTHONPATH"),
        ("os:getcwd", "not a class"),
        ("subprocess:Popen", "lacks the methods"),
    ],
)
def test_python_url_refuses_name_that_is_not_a_storage_class(
    name: str, message: str, tmp_path: Path
) -> None:
    with pytest.raises((ConfigError, StorageUnavailable), match=message):
        opened(f"python://{tmp_path}/j?class={name}")


def test_python_url_does_not_blame_the_name_for_a_missing_driver(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "driverless.py").write_text("import absent_driver")
    monkeypatch.setattr("sys.path", [str(tmp_path), *sys.path])
    with pytest.raises(StorageUnavailable, match=r"absent_driver.*driverless.py:1\)$"):
        opened("python://host?class=driverless:Store")


def test_tools_create_nothing_where_there_is_no_store(tmp_path: Path) -> None:
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing(f"python://{tmp_path}/j?class=examples.journal:Journal")
    assert list(tmp_path.iterdir()) == []


# -- the conformance kit ----------------------------------------------------------------------------

JOURNAL = BackendUnderTest.for_class(Journal)
QUICK = {"BATCH-01", "GROUP-01", "GROUP-03", "GROUP-04", "LOG-07", "LOG-09", "LOG-10", "LOG-13"}


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "rule",
    [
        pytest.param(each, id=each.id, marks=() if each.id in QUICK else pytest.mark.slow)
        for each in (*rules(), *ENGINE_RULES)
    ],
)
def test_documented_store_passes_rule(rule: Rule) -> None:
    result = run_rule(rule, JOURNAL)
    if result.outcome is RuleOutcome.NOT_VERIFIED:
        pytest.skip(result.detail)
    assert result.outcome in {RuleOutcome.PASSED, RuleOutcome.NOT_APPLICABLE}, result.detail


@pytest.mark.slow
def test_kit_finds_a_store_that_does_not_sync() -> None:
    result = run_rule(
        next(each for each in rules() if each.id == "POWER-01"),
        BackendUnderTest.for_class(NeverSyncs),
    )
    if result.outcome is RuleOutcome.NOT_VERIFIED:
        pytest.skip(result.detail)
    assert result.outcome is RuleOutcome.FAILED
    assert "sync" in result.detail
    assert "import" not in result.detail


@pytest.mark.slow
@needs_posix("lockf")
def test_kit_says_that_a_store_keeps_its_lock_after_close() -> None:
    result = run_rule(
        next(each for each in rules() if each.id == "IDENT-01"),
        BackendUnderTest.for_class(KeepsItsLock),
    )
    assert result.outcome is RuleOutcome.FAILED
    assert "after close(), another process could not open the store" in result.detail


@pytest.mark.slow
def test_check_command_takes_a_class_from_the_working_directory() -> None:
    command = ["storage", "check", "journal:Journal", "--only", "IDENT-01", "--json"]
    done = subprocess.run(
        [Path(sys.executable).with_name("mosaik"), *command],
        cwd=ROOT / "examples",
        capture_output=True,
        check=False,
    )
    assert done.returncode == 7, done.stderr
    kept = [
        each["rule"] for each in json.loads(done.stdout)["results"] if each["outcome"] == "passed"
    ]
    assert kept == ["IDENT-01"]


def test_pruned_log_without_its_state_record_is_refused_before_the_self_test(
    tmp_path: Path,
) -> None:
    journal = Journal(str(tmp_path / "log.db"))
    rows = [(index, b"entry") for index in range(200, 300)]
    with closing(journal):
        journal.open()
        journal.write(Batch(entries=rows, state=b""))
    with pytest.raises(CorruptEntry, match="holds entries, but no state record"):
        open_storage(journal, peer=PEER)
    with closing(journal):
        journal.open()
        assert list(journal.read(0, 999)) == rows
